#!/usr/bin/env bash
# Prints the path of the Python version in .python-version, or explains how to install it.
# PYTHON=/path/to/python selects an interpreter.
set -uo pipefail
unset PYTHONHOME PYTHONPATH
version="$(cat "$(dirname "$0")/../.python-version")"

print_error() { printf '%s\n' "$@" >&2; }

case "$(uname -s)-$(uname -m)" in
    Linux-x86_64 | Linux-aarch64 | Darwin-arm64) ;;
    *)
        print_error "Some of Concordat's dependencies have no wheels for $(uname -sm)." \
            "Use Linux on x86-64. Linux on ARM64 and macOS on Apple silicon have wheels, but are untested."
        exit 1 ;;
esac

# Prints the base interpreter's path, even inside a virtual environment, or why it is unsupported.
probe='
import os, sys
if "%d.%d" % sys.version_info[:2] != sys.argv[1]:
    sys.exit("is version %d.%d" % sys.version_info[:2])
import sysconfig
if sys.implementation.name != "cpython" or sysconfig.get_config_var("Py_GIL_DISABLED"):
    sys.exit("is not CPython, or is a free-threaded build")
if "musl" in sysconfig.get_config_var("EXT_SUFFIX"):
    sys.exit("is built on musl; some dependencies require glibc (Debian, Ubuntu, Fedora)")
try:
    import ensurepip, venv
except ImportError:
    sys.exit("cannot create a virtual environment: the venv or ensurepip module is missing")
base = os.path.join(sys.base_prefix, "bin", "python%d.%d" % sys.version_info[:2])
print(os.path.realpath(base if os.path.exists(base) else sys.executable))
'
found=
for candidate in "${PYTHON:-/usr/bin/python$version}" "python$version" python3; do
    path="$(command -v "$candidate")" || path=
    if [ -n "$path" ] && [[ "$found" != *"    $path "* ]]; then
        if output="$("$path" -c "$probe" "$version" 2>&1)"; then
            printf '%s\n' "$output"
            exit 0
        fi
        found+=$'\n'"    $path ${output##*$'\n'}"
    fi
    [ -z "${PYTHON:-}" ] || break
done

print_error "Concordat requires CPython $version with the venv and ensurepip modules."
[ -z "$found" ] || print_error "Interpreters found:$found"
if [ -n "${PYTHON:-}" ]; then
    print_error "PYTHON=$PYTHON is not a supported interpreter. Choose another one, or unset PYTHON."
else
    print_error "Install it, for example with \`uv python install $version\`, then try again." \
        "For a server, see docs/guides/installation.md."
fi
exit 1

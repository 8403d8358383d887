#!/usr/bin/env bash
# Prints the path of a supported Python interpreter, or explains how to install one.
# PYTHON=/path/to/python3.13 selects an interpreter. Otherwise the system Python is preferred:
# distributions build it with profile-guided optimisation, which cuts a node's CPU time by a fifth.
set -uo pipefail
unset PYTHONHOME PYTHONPATH

print_error() { printf '%s\n' "$@" >&2; }

minor_min=12
case "$(uname -s)-$(uname -m)" in
    Linux-x86_64) minor_min=11 ;;
    Linux-aarch64 | Darwin-arm64) ;;
    *)
        print_error "Some of Concordat's dependencies have no wheels for $(uname -sm)." \
            "Use Linux on x86-64. Linux on ARM64 and macOS on Apple silicon have wheels, but are untested."
        exit 1 ;;
esac

# Prints the base interpreter's path, even inside a virtual environment, or why it is unsupported.
probe='
import os, sys
if not (3, int(sys.argv[1])) <= sys.version_info[:2] <= (3, 14):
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
print(base if os.path.exists(base) else sys.executable)
'
found=
for candidate in "${PYTHON:-/usr/bin/python3}" python3 python3.{13,12,11,14}; do
    path="$(command -v "$candidate")" || path=
    if [ -n "$path" ] && [[ "$found" != *"    $path "* ]]; then
        if output="$("$path" -c "$probe" "$minor_min" 2>&1)"; then
            printf '%s\n' "$output"
            exit 0
        fi
        found+=$'\n'"    $path ${output##*$'\n'}"
    fi
    [ -z "${PYTHON:-}" ] || break
done

print_error "Concordat requires CPython 3.$minor_min to 3.14 with the venv and ensurepip modules."
[ -z "$found" ] || print_error "Interpreters found:$found"
if [ -n "${PYTHON:-}" ]; then
    print_error "PYTHON=$PYTHON is not a supported interpreter. Choose another one, or unset PYTHON."
    exit 1
fi
sudo="sudo "
[ "$(id -u)" != 0 ] || sudo=
install=
if command -v apt-get >/dev/null; then
    package=python3-venv  # the default until `apt-get update` has fetched the package lists
    ! compgen -G "/var/lib/apt/lists/*Packages*" >/dev/null || package=
    for name in python3 python3.{13,12,11,14}; do
        case "$(apt-cache policy "$name-venv" 2>/dev/null | sed -n 's/^ *Candidate: //p')" in
            3."$minor_min".* | 3.12.* | 3.13.* | 3.14.*) package="$name-venv" && break ;;
        esac
    done
    install="${package:+${sudo}apt-get update && ${sudo}apt-get install --yes $package}"
elif command -v dnf >/dev/null; then
    install="${sudo}dnf install --assumeyes python3.12"
elif [ "$(uname -s)" = Darwin ]; then
    install="brew install python@3.13"
fi
if [ -n "$install" ]; then
    print_error "Install one, then try again:" "    $install"
else
    print_error "No system package provides one. Install one, for example with \`uv python install 3.13\`," \
        "and pass its path:" "    make setup PYTHON=/path/to/python3.13"
fi
exit 1

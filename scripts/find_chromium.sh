#!/usr/bin/env bash
# Prints the path of Chromium or Google Chrome for the browser tests. Fails if PATH has neither.
for name in chromium chromium-browser google-chrome google-chrome-stable chrome; do
    command -v "$name" && exit 0
done
exit 1

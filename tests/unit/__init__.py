"""Tests of single modules. The folders mirror the source tree."""

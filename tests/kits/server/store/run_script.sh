#!/bin/sh
# Runs the file "script" that lies beside the link to this file.
cd "${0%/*}" && . ./script

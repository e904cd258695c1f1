#!/bin/sh
# A store that keeps nothing. While the file `hold` exists, it keeps a rotation in the stage `publish`.
cat >/dev/null
while [ "${0##*/}" = promote ] && [ -e hold ]; do sleep 0.05; done
echo '{}'

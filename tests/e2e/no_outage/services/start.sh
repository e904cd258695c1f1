#!/bin/sh
# A start script without `exec`: it dies at SIGTERM, while its server finishes a request and still holds the port.
EXEC_PID=$PPID "$PYTHON" "$(dirname "$0")/orders.py" replica
exit $?

# There is no `exec`, so SIGTERM stops this shell and does not reach the program.
"$@"
echo "the program has exited"

#!/bin/bash
# Prints the state of the cluster after a failed test. Runs on the node.
exec 2>&1
shopt -s nullglob
get() {
    kubectl get --all-namespaces --request-timeout 30s "$@"
}

echo "--- pods"
get pods --output wide | head --lines 60
echo "--- custom resources"
for kind in $(get customresourcedefinitions --output 'jsonpath={.items[*].metadata.name}'); do
    get "$kind" --ignore-not-found --show-kind --output wide | head --lines 15
done
echo "--- events"
get events --sort-by .metadata.creationTimestamp --field-selector reason!=Pulled,reason!=Created,reason!=Scheduled | tail --lines 50
for log in /var/log/pods/*/*/*.log; do
    echo "--- ${log#/var/log/pods/}"
    # Each line starts with three fields that the container runtime adds.
    tail --lines 30 "$log" | cut --delimiter ' ' --fields 4-
done

apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
clusterDomain: cluster.local
clusterDNS: [10.200.0.1]
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
# Refreshes mounted Secrets sooner than the default of one minute.
syncFrequency: 10s
# The default is in the host's /usr.
volumePluginDir: /run/volume-plugins

# The host's load must not evict pods or delete images, which could not be pulled again.
evictionHard: {memory.available: "0%"}
imageGCHighThresholdPercent: 100
localStorageCapacityIsolation: false
failSwapOn: false

# In a container, even root may be unable to lower an OOM score or to raise a resource limit.
oomScoreAdj: 0
featureGates:
  KubeletInUserNamespace: true

# See docs/guides/fleet.md.
image: victoriametrics/vmagent:v1.112.0

# The receiver's remote write URL. Changing it discards the queue.
url: ""
# The value of the label `site` on every sample.
site: ""
# For basic authentication. Every node has them, so they must be specific to the site and allow only writing.
username: ""
password: ""

interval: 60s
# When a node's queue exceeds this size, its oldest samples are dropped. vmagent deletes files of 512 MiB at a time, so
# the queue can take that much more space, and a smaller limit has no effect. etcd uses the same partition.
queueSize: 512MiB
# Further flags, such as -remoteWrite.proxyURL=http://proxy.example:3128.
extraArgs: []
resources:
  requests: {cpu: 10m, memory: 64Mi}
  limits: {memory: 256Mi}

# A stand-in for a CNI on up to three nodes. Like Cilium and Calico, it runs in the host's network on Nodes that are not
# Ready, needs the API server, installs itself in /opt/cni/bin and /etc/cni/net.d, and tunnels with VXLAN. It has the API
# address, port and MTU that docs/guides/networking.md states. It borrows the node's tools, and K3s's plugins.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: cni, namespace: kube-system}
spec:
  selector: {matchLabels: {app: cni}}
  template:
    metadata: {labels: {app: cni}}
    spec:
      hostNetwork: true
      tolerations: [{key: node.kubernetes.io/not-ready, operator: Exists}]
      containers:
        - {name: agent, image: "muster.test/pod:1"}
      initContainers:
        - name: install
          image: muster.test/pod:1
          securityContext: {capabilities: {add: [NET_ADMIN]}}
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - {name: PATH, value: "/usr/bin:/usr/sbin"}
            - {name: NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
          command:
            - /usr/bin/bash
            - -exc
            - |
              curl --silent --show-error --max-time 3 --retry 10 --retry-all-errors --retry-delay 1 \
                --cacert /var/run/secrets/kubernetes.io/serviceaccount/ca.crt https://10.43.0.1/ping
              self=${NODE_IP##*.}
              ip link delete cilium_vxlan || true
              ip link add cilium_vxlan address 02:00:00:00:00:0$self mtu 1370 type vxlan id 2 dstport 8472 local $NODE_IP nolearning
              ip address add 10.42.$self.0/32 dev cilium_vxlan
              ip link set cilium_vxlan up
              for peer in 1 2 3; do
                [ $peer != $self ] || continue
                bridge fdb add 02:00:00:00:00:0$peer dev cilium_vxlan dst ${NODE_IP%.*}.$peer
                ip neighbour add 10.42.$peer.0 lladdr 02:00:00:00:00:0$peer dev cilium_vxlan
                ip route add 10.42.$peer.0/24 via 10.42.$peer.0 dev cilium_vxlan onlink
              done
              plugins=(/k3s/*/bin/bridge)
              cp --remove-destination ${plugins%/*}/{bridge,host-local,loopback,portmap} /opt/cni/bin
              echo '{"name": "stand-in", "cniVersion": "1.0.0", "plugins": [
                {"type": "bridge", "mtu": 1370, "isDefaultGateway": true, "hairpinMode": true, "ipMasq": true,
                 "ipam": {"type": "host-local", "subnet": "10.42.'$self'.0/24"}},
                {"type": "portmap", "capabilities": {"portMappings": true}}]}' >/etc/cni/net.d/new
              mv /etc/cni/net.d/new /etc/cni/net.d/05-stand-in.conflist
          volumeMounts:
            - {name: usr, mountPath: /usr, readOnly: true}
            - {name: lib, mountPath: /lib, readOnly: true}
            - {name: lib64, mountPath: /lib64, readOnly: true}
            - {name: k3s, mountPath: /k3s, readOnly: true}
            - {name: bin, mountPath: /opt/cni/bin}
            - {name: conf, mountPath: /etc/cni/net.d}
      volumes:
        - {name: usr, hostPath: {path: /usr}}
        - {name: lib, hostPath: {path: /lib}}
        - {name: lib64, hostPath: {path: /lib64}}
        - {name: k3s, hostPath: {path: /var/lib/rancher/k3s/data}}
        - {name: bin, hostPath: {path: /opt/cni/bin, type: DirectoryOrCreate}}
        - {name: conf, hostPath: {path: /etc/cni/net.d, type: DirectoryOrCreate}}

package systemd

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// trapPod is a pod in the namespace %[1]s that runs the host's shell. On SIGTERM, it runs %[2]s and logs that it has stopped.
const trapPod = `---
apiVersion: v1
kind: Pod
metadata: {name: trap, namespace: %[1]s}
spec:
  securityContext: {runAsUser: 0}
  containers:
    - name: main
      image: muster.test/pod:1
      imagePullPolicy: Never
      command: [/usr/bin/sh, -c, "trap '%[2]s; echo %[1]s stopped >>/shared/log; exit' TERM; touch /shared/%[1]s; while sleep 0.2; do :; done"]
      lifecycle: {preStop: {exec: {command: [/usr/bin/sh, -c, "echo %[1]s hook >>/shared/log"]}}}
      env: [{name: PATH, value: /usr/bin}]
      volumeMounts:
        - {name: usr, mountPath: /usr}
        - {name: lib, mountPath: /lib}
        - {name: lib64, mountPath: /lib64}
        - {name: shared, mountPath: /shared}
  volumes:
    - {name: usr, hostPath: {path: /usr}}
    - {name: lib, hostPath: {path: /usr/lib}}
    - {name: lib64, hostPath: {path: /usr/lib64}}
    - {name: shared, hostPath: {path: /shared}}
`

// The application is slow, and writes more than a pipe holds. logind starts the same target for the power button.
func TestLongPackage_PoweroffStopsPodsInOrder(t *testing.T) {
	c := bootHosts(t, 1)[0]
	c.installPackage()
	c.run("sh", "-euc", `printf '#cloud-config\np2p: {minimum_nodes: 1, disable_dht: true, network_token: %s}\n' \
		"$(cat /shared/token)" >/shared/site.yaml`)
	c.run("muster", "deploy", "join", "--config", "/shared/site.yaml", "--k3s", "/shared/k3s-real")
	manifest := fmt.Sprintf(trapPod, "default", "seq 200000; sleep 3") + fmt.Sprintf(trapPod, "kube-system", "true")
	require.NoError(t, os.WriteFile(filepath.Join(c.shared, "pods.yaml"), []byte(manifest), 0o600))
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		out, err := c.try("sh", "-ec", `export KUBECONFIG=/etc/rancher/k3s/k3s.yaml HOME=/tmp
			/shared/k3s-real kubectl apply -f /shared/pods.yaml
			/shared/k3s-real kubectl describe pod trap
			ls /shared/default /shared/kube-system`)
		require.NoError(t, err, out)
	}, readyTimeout, 3*time.Second)

	c.run("systemctl", "try-restart", "muster-pods.service")
	require.NoFileExists(t, filepath.Join(c.shared, "log"), "the machine is not going down")
	_, _ = c.try("poweroff") // it may be killed
	c.eventually(stopTimeout, "the machine to be off", func() bool { return syscall.Kill(c.leader, 0) != nil })
	c.leader = 0
	log, err := os.ReadFile(filepath.Join(c.shared, "log"))
	require.NoError(t, err)
	require.Equal(t, "default hook\ndefault stopped\nkube-system hook\nkube-system stopped\n", string(log))
}

package site

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/bundle/bundletest"
	"github.com/muster-edge/muster/roles/rollout"
)

// versionServerChart serves its version on a node port. With the value "lifetime", it exits after that many seconds.
const versionServerChart = `apiVersion: apps/v1
kind: Deployment
metadata: {name: {{ .Release.Name }}}
spec:
  selector: {matchLabels: {app: {{ .Release.Name }}}}
  template:
    metadata: {labels: {app: {{ .Release.Name }}}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: server
          image: busybox:1.37
          command:
            - sh
            - -c
            - echo {{ .Values.version }} >/tmp/index.html; httpd -p 8080 -h /tmp; sleep {{ .Values.lifetime | default "1d" }}; exit 1
          readinessProbe: {httpGet: {port: 8080}, periodSeconds: 2}
---
apiVersion: v1
kind: Service
metadata: {name: {{ .Release.Name }}}
spec:
  type: NodePort
  selector: {app: {{ .Release.Name }}}
  ports: [{port: 8080, nodePort: {{ .Values.port }}}]
`

const (
	versionServers   = 10
	firstVersionPort = 30100
)

// Five nodes have no registry and none of the application's images. One USB drive and one command give them a new OS
// and ten charts. The next version has a pod that becomes ready and crashes 20 seconds later.
func TestLongBundle_UpgradesAirGappedSiteFromUSBDriveAndRollsBack(t *testing.T) {
	t.Parallel()
	const deadline = 90 * time.Second
	key, config := bundletest.NewKey(t), newConfig(t)
	config.MinimumNodes = 5
	config.Extra = map[string]any{
		"cosign-key": string(key.Public), "upgrade": map[string]any{"health_deadline": deadline.String()},
	}
	config.MaxUnavailable = 3
	s := startSite(t, 5, config, withRealPods, withHelm(t), withImage(buildImage(t, "os1", nil)))
	_, system := packImage(t, buildImage(t, "os2", nil))
	busybox, err := layout.Write(t.TempDir(), empty.Index)
	require.NoError(t, err)
	require.NoError(t, busybox.AppendImage(busyboxImage(t)))
	build := func(version, lastChartValues string) string {
		spec := bundletest.Spec{
			Version: version, System: "ocifile:" + system, Key: key,
			Images: []bundletest.Image{{Name: "busybox:1.37", From: "ocifile:" + string(busybox)}},
		}
		for i := range versionServers {
			spec.Charts = append(spec.Charts, bundletest.Chart{
				Name: fmt.Sprint("app", i), Namespace: "shop", Files: map[string]string{"templates/all.yaml": versionServerChart},
				Values: fmt.Sprintf("version: %s\nport: %d\n", version, firstVersionPort+i),
			})
		}
		spec.Charts[versionServers-1].Values += lastChartValues
		archive := filepath.Join(t.TempDir(), "bundle.tar")
		bundletest.Build(t, spec).WriteArchive(t, archive)
		return archive
	}
	s.waitReady(readyTimeout)
	s.waitFormed(readyTimeout, "n1")
	master, worker := s.masters()[0], s.byRole()["worker"][0]

	source, start := s.plugUSBDrive(master, build("v1", ""), "v1"), time.Now()
	s.startRollout(master, source)
	_, systems := s.waitRollout(master, rollout.PhaseDone)
	t.Logf("the OS and the charts were rolled out in %s", time.Since(start).Round(time.Second))
	for _, name := range s.names() {
		require.Equal(t, "os2", systems[name], name)
	}
	s.waitVersionServed(worker, "v1")

	k3sPIDs := func() (all []int) {
		for _, name := range s.names() {
			all = append(all, s.k3sPID(name))
		}
		return all
	}
	out, err := s.applyConfig(master, []byte(s.editedConfig(master, map[string]any{"upgrade.soak": "40s"})))
	require.NoError(t, err, out)
	agents, k3s := s.agentPIDs(), k3sPIDs()
	source, start = s.plugUSBDrive(worker, build("v2", "lifetime: 20\n"), "v2"), time.Now()
	t.Log(s.requireExit(1, master, "muster", "rollout", "start", source, "--wait"))
	s.waitVersionServed(worker, "v1")
	t.Logf("v1 was serving again after %s, with a deadline of %s", time.Since(start).Round(time.Second), deadline)
	s.waitApplication(master, "v1")
	s.waitCondition(shortTimeout, worker, condition.ApplicationTrialFailed, "v2", "shop/app9-")
	require.Equal(t, agents, s.agentPIDs(), "a bundle with the same OS restarts no node")
	require.Equal(t, k3s, k3sPIDs(), "only the first bundle restarts K3s")
}

// waitVersionServed waits until every chart's node port answers with the version.
func (s *testSite) waitVersionServed(via, version string) {
	s.t.Helper()
	ports := fmt.Sprintf("http://%s.lab:[%d-%d]/", via, firstVersionPort, firstVersionPort+versionServers-1)
	s.waitOutput(shortTimeout, strings.Repeat(version+"\n", versionServers), via, "curl", "--silent", "--max-time", "5", ports)
}

package site

import (
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/testcache"
	"github.com/muster-edge/muster/roles/rollout"
)

// releaseChannel is the channel for the default K3s release of a [releaser].
const releaseChannel = "k8s-1.36"

// releaser is a checkout that runs the release's scripts with a key, and with the real cosign and crane.
type releaser struct {
	t    *testing.T
	root string
	env  []string
}

func newReleaser(t *testing.T, registry string) releaser {
	t.Helper()
	r := releaser{t: t, root: t.TempDir()}
	scripts, err := filepath.Abs("../../deploy/release")
	require.NoError(t, err)
	for _, script := range []string{"sign", "channel", "signing.sh"} {
		testcache.DependOn(t, filepath.Join(scripts, script))
	}
	r.env = append(os.Environ(), "REGISTRY="+registry, "COSIGN_KEY=cosign.key", "COSIGN_PASSWORD=",
		"PATH="+r.root+"/bin:"+os.Getenv("PATH"))
	r.run(`mkdir -p bin build/release deploy k3s/release
		cp -r "$1" deploy/
		ln -s "$2" "$3" "$4" bin/
		printf '\tDefaultVersion = "v1.36.6+k3s1"\n' >k3s/release/release.go
		cosign generate-key-pair`,
		scripts, binaries.muster, findTool(t, cranePackage), findTool(t, cosignPackage))
	return r
}

// run runs a shell script in the checkout, and returns its output.
func (r releaser) run(script string, args ...string) string {
	r.t.Helper()
	cmd := exec.CommandContext(r.t.Context(), "sh", append([]string{"-ec", script, "sh"}, args...)...)
	cmd.Dir = r.root
	cmd.Env = r.env
	out, err := cmd.CombinedOutput()
	require.NoError(r.t, err, "%s", out)
	return string(out)
}

// release pushes an index as deploy/release/build does, and then runs the steps of the workflow's signing job.
func (r releaser) release(version string) {
	r.t.Helper()
	r.run(`rm -rf layout
		muster image pack --root "$2" --version "$1" --out layout
		crane push layout "$REGISTRY/os:$1-arch" --image-refs pushed
		index=$(crane index append --manifest "$(cat pushed)" --tag "$REGISTRY/os:$1")
		echo "$REGISTRY/os:$1@${index##*@}" >build/release/images.txt
		(cd build/release && sha256sum images.txt >SHA256SUMS)
		deploy/release/sign
		deploy/release/channel "$1"`,
		version, strings.TrimPrefix(buildImage(r.t, version, nil), "dir:"))
}

// A site follows the channel that the release's scripts sign, through two releases. Whoever can only move the tag gets
// neither an earlier release nor a pre-release installed, and `muster why` reports the attempt.
func TestLongRollout_FollowsReleaseChannel(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s = true
	config.MinimumNodes = 2
	config.Extra = map[string]any{"upgrade": map[string]any{"allow-insecure-registries": true}}
	osRelease := filepath.Join(t.TempDir(), "os-release") // lab nodes have the host's
	require.NoError(t, os.WriteFile(osRelease, []byte("MUSTER_PACKAGES_DATE=2020-01-02\n"), 0o644))
	s := startSite(t, 2, config, withImage(buildImage(t, "v0.8.0", nil)), func(o *siteOptions) {
		o.Binds = map[string]string{"/usr/lib/os-release": osRelease}
	})
	s.waitReady(readyTimeout)
	master := s.masters()[0]
	status := s.run(master, "muster", "status")
	require.Regexp(t, `image age +\d+ days \(packages of 2020-01-02\)`, status)

	requireRollout := func(version string, sequence uint64) {
		t.Helper()
		s.waitTarget(master, version)
		_, versions := s.waitRollout(master, rollout.PhaseDone)
		for _, name := range s.names() {
			require.Equal(t, version, versions[name], name)
		}
		now, err := s.rollout(master)
		require.NoError(t, err)
		require.Equal(t, sequence, now.Followed.Sequence)
	}
	poll := func() { // a new coordinator does not wait for the hourly check
		t.Helper()
		require.NoError(t, s.Restart(t.Context()))
		s.waitReady(readyTimeout)
	}

	// The scripts reach the registry on loopback, and the nodes on their LAN.
	p := s.newPublisher()
	loopback := httptest.NewServer(p.handler)
	t.Cleanup(loopback.Close)
	r := newReleaser(t, loopback.Listener.Addr().String()+"/box")

	r.release("v0.9.0")
	s.setConfigKeys(master, map[string]any{
		"cosign-key": r.run("cat cosign.pub"), "upgrade.follow": p.repository + "/os:" + releaseChannel,
	})
	requireRollout("v0.9.0", 9000)

	r.release("v0.10.0")
	r.release("v0.11.0-rc.1")
	poll()
	requireRollout("v0.10.0", 10000)

	for version, refusal := range map[string]condition.Code{
		"v0.9.0": condition.ReleasePolicyOutdated, "v0.11.0-rc.1": condition.ReleasePolicyMissing,
	} {
		r.run(`crane tag "$REGISTRY/os:$1" "$2"`, version, releaseChannel)
		poll()
		s.waitCondition(readyTimeout, master, refusal)
		requireRollout("v0.10.0", 10000)
	}
}

package release_test

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/internal/systemtest"
)

const (
	osRepository = "r.example:5000/m/os"
	channelEnv   = "COSIGN_KEY=keyless REGISTRY=r.example:5000/m "
)

// registryStandIn replaces crane. The built image has the version $BUILT, and the channel has $CURRENT, if that is set.
// $TAGGED gives the channel that digest instead. The subcommand $REFUSED fails. It logs to cosign's file, which then
// shows the order of the writes.
const registryStandIn = `#!/bin/sh
[ "$REFUSED" != $1 ] || { echo "$1 refused" >&2; exit 1; }
label() { printf '{"config": {"Labels": {"org.opencontainers.image.version": "%s"}}}' "$1"; }
case $* in
ls*) printf '%s\n' k8s-1.20 k8s-1x2 ${CURRENT:+k8s-1.2} ;;
digest*:k8s-1.2) echo "${3%:*}@sha256:${TAGGED:-0}" ;;
config*@sha256:0) label "$CURRENT" ;;
config*@*) label "$BUILT" ;;
*) echo "$*" >>cosign.log ;;
esac`

// newChannelCheckout returns a checkout after the build of a version, and the command that releases it to its channel.
func newChannelCheckout(t *testing.T, version string) (c checkout, command string) {
	t.Helper()
	systemtest.Needs(t, "jq")
	c = newCheckout(t, map[string]string{"build/release/images.txt": osRepository + ":" + version + "@sha256:" + digest("2") +
		"\nr.example:5000/m/relay:" + version + "@sha256:" + digest("3") + "\n"})
	c.write("bin/crane", registryStandIn)
	return c, "export BUILT=${BUILT:-" + version + "} CURRENT TAGGED REFUSED BROKEN; " + channelEnv + "channel " + version
}

func (c checkout) requireRegistryUnchanged() {
	c.t.Helper()
	require.NoFileExists(c.t, filepath.Join(c.root, "cosign.log"))
}

func TestChannel_SignsBeforeItMovesTheTag(t *testing.T) {
	for _, tc := range []struct {
		current, version string
		seq              int
	}{
		{"", "v0.0.1", 1}, {"v0.9.9", "v0.10.0", 10_000}, {"v0.999.999", "v1.0.0", 1_000_000}, {"v2.3.3", "v2.3.4", 2_003_004},
	} {
		c, channel := newChannelCheckout(t, tc.version)
		earliest := time.Now().Truncate(time.Second)
		c.mustRun("CURRENT=" + tc.current + "; " + channel)

		log := c.read("cosign.log")
		until := strings.TrimPrefix(regexp.MustCompile(`until=\S+`).FindString(log), "until=")
		image := osRepository + "@sha256:" + digest("2")
		require.Equal(t, fmt.Sprintf("sign %s -a channel=k8s-1.2 -a seq=%d -a until=%s --yes\ntag %[1]s k8s-1.2\n",
			image, tc.seq, until), log)
		expires, err := time.Parse(time.RFC3339, until)
		require.NoError(t, err)
		require.WithinRange(t, expires.Add(-90*24*time.Hour), earliest, time.Now())
	}
}

// The build can push, so a tag that is already in place is no evidence of a signature.
func TestChannel_SignsImageThatAlreadyHasTheTag(t *testing.T) {
	c, channel := newChannelCheckout(t, "v1.0.0")
	c.mustRun("CURRENT=v1.0.0 TAGGED=" + digest("2") + "; " + channel)
	require.Contains(t, c.read("cosign.log"), "-a channel=k8s-1.2 -a seq=1000000")
}

func TestChannel_OmitsPreRelease(t *testing.T) {
	c, channel := newChannelCheckout(t, "v0.11.0-rc.1")
	c.mustRun(channel)
	c.requireRegistryUnchanged()
}

func TestChannel_ChangesNothingInDoubt(t *testing.T) {
	for name, tc := range map[string]struct{ version, setup, mention string }{
		"no semantic version":     {"v1.0", "", "v1.0"},
		"a number that overflows": {"v0.1.1000", "", "v0.1.1000"},
		"an octal number":         {"v0.010.0", "", "v0.010.0"},
		"an earlier version":      {"v0.9.0", "CURRENT=v0.10.0;", "already has v0.10.0"},
		"a second build":          {"v0.10.0", "CURRENT=v0.10.0;", "already has v0.10.0"},
		"no list of tags":         {"v1.0.0", "REFUSED=ls;", "ls refused"},
		"an unreadable image":     {"v1.0.0", "REFUSED=config;", "config refused"},
		"an unreadable channel":   {"v1.0.0", "CURRENT=null;", "null"},
		"a mislabelled image":     {"v1.0.0", "BUILT=v999.0.0;", "v999.0.0"},
		"another version's build": {"v1.0.0", "sed -i s/v1.0.0/v2.0.0/ build/release/images.txt;", "images.txt"},
		"two images":              {"v1.0.0", "sed -i s/relay/os/ build/release/images.txt;", "images.txt"},
		"no signature":            {"v1.0.0", "BROKEN=cosign;", ""},
	} {
		t.Run(name, func(t *testing.T) {
			c, channel := newChannelCheckout(t, tc.version)
			c.mustFail(tc.setup+channel, tc.mention)
			c.requireRegistryUnchanged()
		})
	}
}

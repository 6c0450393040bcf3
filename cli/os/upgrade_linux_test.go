package os

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/cmdutil"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/node"
	"github.com/muster-edge/muster/upgrade"
	"github.com/muster-edge/muster/upgrade/datadisk"
	"github.com/muster-edge/muster/upgrade/image"
	"github.com/muster-edge/muster/upgrade/image/imagetest"
	"github.com/muster-edge/muster/upgrade/unlock"
)

const cosignTestdata = "../../upgrade/image/testdata/cosign/"

// Free space in MiB. ampleSpace fits a slot of the test images, and scarceSpace does not.
const (
	ampleSpace  = 90
	scarceSpace = 8
)

func TestUpgradeCommand_ExplainsFailuresAndKeepsSlots(t *testing.T) {
	layout := func(t *testing.T) string { l, _ := imagetest.Packed(t, "v2"); return l }
	t.Run("the image is larger than any slot that fits", func(t *testing.T) {
		fx := newFixture(t, scarceSpace)
		fx.requireRefused(t, []string{"ocifile:" + layout(t)}, api.ExitFailed, "v2 (", "not enough space",
			"MiB are free", "muster os install")
	})
	fx := newFixture(t, ampleSpace)
	for name, c := range map[string]struct {
		args func(t *testing.T) []string
		code int
		want []string // expected in the output
	}{
		"the disk is full while pulling": {
			func(t *testing.T) []string {
				require.NoError(t, os.MkdirAll(machine.ImageCache, 0o700))
				clitest.RunTool(t, "mount", "-t", "tmpfs", "-o", "size=256k", "tmpfs", machine.ImageCache)
				t.Cleanup(func() { clitest.RunTool(t, "umount", machine.ImageCache) })
				return []string{"--insecure", push(t, layout(t), newRegistry(t, nil))}
			},
			api.ExitFailed,
			[]string{"no space left on device", "MiB must remain free", "free some disk space"},
		},
		"wrong architecture": {
			func(t *testing.T) []string {
				out := t.TempDir()
				_, err := image.Pack(t.Context(),
					image.PackOptions{Root: imagetest.Tree(t, "v2"), Out: out, Platform: imagetest.OtherPlatform()})
				require.NoError(t, err)
				return []string{"ocifile:" + out}
			},
			api.ExitFailed,
			[]string{"wrong platform", "image provides " + imagetest.OtherPlatform(), "built for this architecture"},
		},
		"a truncated blob": {
			func(t *testing.T) []string {
				l := layout(t)
				file, size := largestLayer(t, l)
				require.NoError(t, os.Truncate(file, size/2))
				return []string{"ocifile:" + l}
			},
			api.ExitFailed,
			[]string{"truncated", "fetch or push the image again"},
		},
		"a wrong digest": {
			func(t *testing.T) []string {
				l := layout(t)
				file, size := largestLayer(t, l)
				f, err := os.OpenFile(file, os.O_RDWR, 0)
				require.NoError(t, err)
				_, err = f.WriteAt([]byte("changed"), size/2)
				require.NoError(t, err)
				require.NoError(t, f.Close())
				return []string{"ocifile:" + l}
			},
			api.ExitFailed,
			[]string{"does not match its digest"},
		},
		"unknown digest": {
			func(t *testing.T) []string {
				return []string{
					"--insecure",
					push(t, layout(t), newRegistry(t, nil)) + "@sha256:" + strings.Repeat("0", 64),
				}
			},
			api.ExitFailed,
			[]string{"image not found"},
		},
		"no signature": {
			func(t *testing.T) []string {
				return []string{"ocifile:" + layout(t), "--key", cosignTestdata + "ec.pub"}
			},
			api.ExitRefused,
			[]string{"not signed", "cosign sign"},
		},
		"no signature, and the cloud-config names the key": {
			func(t *testing.T) []string {
				key, err := filepath.Abs(cosignTestdata + "ec.pub")
				require.NoError(t, err)
				return []string{
					"ocifile:" + layout(t),
					"--config", clitest.WriteConfig(t, "#cloud-config\ncosign: true\ncosign-key: "+key+"\n"),
				}
			},
			api.ExitRefused,
			[]string{"not signed"},
		},
		"no signature is possible": {
			func(t *testing.T) []string {
				return []string{"dir:" + imagetest.Tree(t, "v2"), "--key", cosignTestdata + "ec.pub"}
			},
			api.ExitRefused,
			[]string{"not signed", "only registry and ocifile:"},
		},
		"signed with another key": {
			func(*testing.T) []string {
				return []string{"ocifile:" + cosignTestdata + "image", "--key", cosignTestdata + "other.pub"}
			},
			api.ExitRefused,
			[]string{"no valid signature", "does not match this key"},
		},
		"path traversal": {
			func(t *testing.T) []string { return []string{"file:" + pathTraversalTar(t)} },
			api.ExitFailed,
			[]string{"unsafe path", "evil"},
		},
		"an image that cannot be booted": {
			func(t *testing.T) []string {
				root := imagetest.Tree(t, "v2")
				require.NoError(t, os.Remove(filepath.Join(root, "usr/lib/muster/grub/core.img")))
				return []string{"dir:" + root}
			},
			api.ExitFailed,
			[]string{"not bootable: /usr/lib/muster/grub/core.img: is missing", "muster image check"},
		},
		"missing image": {
			func(*testing.T) []string { return []string{"dir:/nowhere"} },
			api.ExitFailed,
			[]string{"image not found"},
		},
		"path without a prefix": {
			func(*testing.T) []string { return []string{"/etc"} },
			api.ExitUsage,
			[]string{"use dir:/etc"},
		},
		"a private key": {
			func(t *testing.T) []string {
				key := clitest.WriteConfig(t, "-----BEGIN ENCRYPTED SIGSTORE PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED SIGSTORE PRIVATE KEY-----\n")
				return []string{"dir:/", "--key", key}
			},
			api.ExitUsage,
			[]string{"use the public key"},
		},
		"no source anywhere": {
			func(t *testing.T) []string {
				return []string{"--config", clitest.WriteConfig(t, "#cloud-config\nhostname: box\n")}
			},
			api.ExitUsage,
			[]string{"no image specified", "upgrade.system.source"},
		},
		"no source for recovery": {
			func(t *testing.T) []string {
				return []string{
					"--recovery", "--config", clitest.WriteConfig(t, "#cloud-config\nupgrade: {system: {source: 'dir:/'}}\n"),
				}
			},
			api.ExitUsage,
			[]string{"upgrade.recovery-system.source"},
		},
		"invalid source in the cloud-config": {
			func(t *testing.T) []string {
				return []string{"--config", clitest.WriteConfig(t, "#cloud-config\nupgrade: {system: {source: '/etc'}}\n")}
			},
			api.ExitUsage,
			[]string{"upgrade.system.source in the cloud-config", "use dir:/etc"},
		},
		"a configuration that cannot be read may demand signatures": {
			func(t *testing.T) []string {
				return []string{"dir:" + imagetest.Tree(t, "v2"), "--config", clitest.WriteConfig(t, "#cloud-config\np2p: [1\n")}
			},
			api.ExitUsage,
			[]string{"cannot read the signature policy", "--key FILE"},
		},
		"keyless signatures": {
			func(t *testing.T) []string {
				return []string{"dir:/", "--config", clitest.WriteConfig(t, "#cloud-config\ncosign: true\n")}
			},
			api.ExitUsage,
			[]string{"sets no cosign-key"},
		},
		"on trial": {
			func(t *testing.T) []string {
				fx.bootSlot(t, "active", "another")
				t.Cleanup(func() { fx.bootSlot(t, "active", "v1") })
				return []string{"ocifile:" + layout(t), "--force"}
			},
			api.ExitRefused,
			[]string{"has not passed its health check yet", "muster why"},
		},
		"quarantined": {
			func(t *testing.T) []string {
				l, digest := imagetest.Packed(t, "v3")
				fx.quarantine(t, strings.TrimPrefix(digest, "sha256:"))
				return []string{"ocifile:" + l}
			},
			api.ExitRefused,
			[]string{"quarantined on this hardware since 2026-11-25", condition.AgentUnresponsive.New().String(), "unquarantine", "--force"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			fx.requireRefused(t, c.args(t), c.code, c.want...)
		})
	}
	t.Run("one at a time", func(t *testing.T) {
		f, err := os.Create(filepath.Join(fx.Run, "upgrade.lock"))
		require.NoError(t, err)
		require.NoError(t, unix.Flock(int(f.Fd()), unix.LOCK_EX))
		for _, command := range [][]string{{"os", "upgrade", "ocifile:" + layout(t)}, {"os", "status", "--verify"}} {
			r := clitest.Run(t, "", command...)
			require.Equal(t, api.ExitRefused, r.Code, r.Stderr)
			require.Contains(t, r.Stderr, "another upgrade, rollback or reset is in progress")
			require.Contains(t, r.Stderr, "wait for it to finish")
			require.Empty(t, r.Stdout)
		}
		require.NoError(t, f.Close())
		require.Equal(t, initialSlots, fx.slotVersions(t))
		fx.requireNoTransition(t)
	})
}

// requireRefused runs an upgrade that must fail without changing the slots.
func (fx *fixture) requireRefused(t *testing.T, args []string, code int, wants ...string) {
	t.Helper()
	r := clitest.Run(t, "", append([]string{"os", "upgrade"}, args...)...)
	require.Equal(t, code, r.Code, r.Stderr)
	for _, want := range wants {
		require.Contains(t, r.Stderr, want)
	}
	require.Empty(t, r.Stdout)
	require.Equal(t, initialSlots, fx.slotVersions(t))
	fx.requireNoTransition(t)
}

func (fx *fixture) requireNoTransition(t *testing.T) {
	t.Helper()
	at := t.TempDir()
	clitest.RunTool(t, "mount", "-o", "ro", fx.StateDevice, at)
	defer unmount(t, at)
	require.NoFileExists(t, filepath.Join(at, upgrade.SlotFile("transition")))
}

func (fx *fixture) quarantine(t *testing.T, ids ...string) {
	t.Helper()
	var all []map[string]any
	for _, id := range ids {
		all = append(all, map[string]any{
			"id": id, "model": fx.Model, "reason": condition.AgentUnresponsive.New(), "since": "2026-11-25T03:40:00Z",
		})
	}
	data, err := json.Marshal(map[string]any{"quarantined": all})
	require.NoError(t, err)
	require.NoError(t, os.MkdirAll(filepath.Join(fx.OEM, "muster"), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(fx.OEM, "muster/upgrade.json"), data, 0o600))
}

// flakyLink simulates a registry outage. Once pull is set, it aborts in the middle of a blob and fails all later
// requests.
type flakyLink struct {
	pull, out atomic.Bool
	ranged    atomic.Bool // a range request was received
}

func (k *flakyLink) wrap(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Range") != "" {
			k.ranged.Store(true)
		}
		if k.out.Load() {
			panic(http.ErrAbortHandler)
		}
		if k.pull.Load() && strings.Contains(r.URL.Path, "/blobs/") {
			w = &truncatingWriter{w, k, 600 << 10}
		}
		h.ServeHTTP(w, r)
	})
}

type truncatingWriter struct {
	http.ResponseWriter
	link      *flakyLink
	remaining int
}

func (c *truncatingWriter) Write(p []byte) (int, error) {
	if c.remaining -= len(p); c.remaining >= 0 {
		return c.ResponseWriter.Write(p)
	}
	_, _ = c.ResponseWriter.Write(p[:len(p)+c.remaining]) // the connection is aborted anyway
	_ = http.NewResponseController(c.ResponseWriter).Flush()
	c.link.out.Store(true)
	panic(http.ErrAbortHandler)
}

func TestUpgradeCommand_ResumesInterruptedPull(t *testing.T) {
	fx := newFixture(t, ampleSpace)
	var k flakyLink
	l, _ := imagetest.Packed(t, "v2")
	_, size := largestLayer(t, l)
	require.Greater(t, size, int64(700<<10), "the layer must be large enough to interrupt")
	source := push(t, l, newRegistry(t, k.wrap))
	k.pull.Store(true)
	r := clitest.Run(t, "", "os", "upgrade", "--insecure", source)
	require.Equal(t, api.ExitFailed, r.Code, r.Stderr)
	require.Contains(t, r.Stderr, "registry unavailable")
	require.Contains(t, r.Stderr, "downloaded data is kept")
	require.Equal(t, initialSlots, fx.slotVersions(t))

	k.pull.Store(false)
	k.out.Store(false)
	k.ranged.Store(false)
	r = clitest.Run(t, "", "os", "upgrade", "--insecure", source)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.True(t, k.ranged.Load(), "it was not pulled again from the start")
	require.Equal(t, "v2", fx.slotVersions(t)["active"])
	left, err := filepath.Glob(filepath.Join(machine.ImageCache, "*", "*"))
	require.NoError(t, err)
	require.Equal(t, []string{filepath.Join(machine.ImageCache, "blobs/sha256")}, left, "the cache is cleaned up")
	blobs, err := os.ReadDir(left[0])
	require.NoError(t, err)
	require.Empty(t, blobs)
}

func TestUpgradeCommand_ReportsNoChangeOnInterrupt(t *testing.T) {
	fx := newFixture(t, ampleSpace)
	ctx, cancel := context.WithCancel(t.Context())
	l, _ := imagetest.Packed(t, "v2")
	host := newRegistry(t, func(h http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodGet && strings.Contains(r.URL.Path, "/blobs/") {
				cancel()
			}
			h.ServeHTTP(w, r)
		})
	})
	source := push(t, l, host)
	root := clitest.NewRoot()
	var output strings.Builder
	root.SetOut(&output)
	root.SetErr(&output)
	root.SetArgs([]string{"os", "upgrade", "--insecure", source})
	require.Equal(t, api.ExitFailed, cmdutil.HandleError(root.ExecuteContext(ctx), &output))
	require.Contains(t, output.String(), "muster: interrupted; the boot image is unchanged\n")
	require.Equal(t, initialSlots, fx.slotVersions(t))
}

func TestUpgradeCommand_UsesSourceAndRebootFromConfig(t *testing.T) {
	fx := newFixture(t, ampleSpace)
	l, digest := imagetest.Packed(t, "v2")
	config := clitest.WriteConfig(t, fmt.Sprintf("#cloud-config\nupgrade:\n  reboot: true\n  system: {source: 'ocifile:%s'}\n", l))
	r := clitest.Run(t, "", "os", "upgrade", "--config", config)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Equal(t, "the active slot now contains v2 ("+digest[:19]+"); the reboot will activate it\n", r.Stdout)
	require.Contains(t, r.Stderr, "verify slot")
	require.Equal(t, 1, fx.restarts)
	require.Equal(t, map[string]string{"active": "v2", "passive": "v1", "recovery": "recovery"}, fx.slotVersions(t))

	r = clitest.Run(t, "", "os", "upgrade", "--config", config)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Equal(t, "the active slot now contains v2 ("+digest[:19]+"); the reboot will activate it\n", r.Stdout)
	require.Equal(t, 2, fx.restarts, "the image has not booted yet")
	r = clitest.Run(t, "", "os", "upgrade", "ocifile:"+l)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Contains(t, r.Stdout, "reboot to activate it")
	require.Equal(t, 2, fx.restarts)

	r = clitest.Run(t, "", "os", "status")
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Contains(t, r.Stdout,
		"Running v1 (sha256:"+idOf("v1")[:12]+") from the active slot (moved to passive by an upgrade). Health check passed.\n")
	require.Regexp(t, `active +v2 +`+digest[:19]+` +no +0 +boots next\n`, r.Stdout)
	require.Contains(t, r.Stdout, "v2 ("+digest[:19]+") in active, from ocifile:"+l+"\n")

	fx.bootImage(t, "active", digest[7:])
	require.NoError(t, fx.MarkGood(upgrade.Options{}))
	r = clitest.Run(t, "", "os", "upgrade", "--config", config)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Contains(t, r.Stdout, "already contains")
	require.Equal(t, 2, fx.restarts, "the image is already running")
}

func TestUpgradeCommand_ArmsStagedImageWithoutSource(t *testing.T) {
	fx := newFixture(t, ampleSpace)
	l, digest := imagetest.Packed(t, "v2")
	image := "v2 (" + digest[:19] + ")"
	config := clitest.WriteConfig(t, fmt.Sprintf("#cloud-config\nupgrade:\n  reboot: true\n  system: {source: 'ocifile:%s'}\n", l))
	r := clitest.Run(t, "", "os", "upgrade", "--arm")
	require.Equal(t, api.ExitRefused, r.Code)
	require.Contains(t, r.Stderr, "no image is staged")

	for range 2 {
		r = clitest.Run(t, "", "os", "upgrade", "--stage", "--config", config)
		require.Equal(t, api.ExitOK, r.Code, r.Stderr)
		require.Equal(t, image+" is staged; run `muster os upgrade --arm` to boot it next\n", r.Stdout)
	}
	require.Zero(t, fx.restarts)
	require.Equal(t, "v2", fx.slotVersions(t)["staged"])
	r = clitest.Run(t, "", "os", "status")
	require.Regexp(t, `staged +v2 +`+digest[:19]+` +- +0 +activate with .muster os upgrade --arm.\n`, r.Stdout)

	require.NoError(t, os.RemoveAll(l))
	r = clitest.Run(t, "", "os", "upgrade", "--arm", "--config", config)
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Equal(t, "the active slot now contains "+image+"; the reboot will activate it\n", r.Stdout)
	require.Equal(t, 1, fx.restarts)
	require.Equal(t, map[string]string{"active": "v2", "passive": "v1", "recovery": "recovery"}, fx.slotVersions(t))
}

func TestUpgradeCommand_PrintsJSONResult(t *testing.T) {
	newFixture(t, ampleSpace)
	l, digest := imagetest.Packed(t, "v2")
	r := clitest.Run(t, "", "os", "upgrade", "ocifile:"+l, "-o", "json")
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.JSONEq(t, `{"slot":"active","id":"`+digest[7:]+`","version":"v2","unchanged":false}`, r.Stdout)
}

func TestStateCommand_PrintsStableJSON(t *testing.T) {
	fx := newFixture(t, scarceSpace)
	fx.quarantine(t, testID("2"))
	r := clitest.Run(t, "", "os", "status", "-o", "json")
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	slot := func(version string, good bool) string {
		return fmt.Sprintf(`{"version":%q,"digest":"sha256:%s","good":%s,"tries":0}`,
			version, idOf(version), strconv.FormatBool(good))
	}
	require.JSONEq(t, `{"booted":"active",
		"slots":{"active":`+slot("v1", true)+`,"passive":`+slot("v0", false)+`,"recovery":`+slot("recovery", false)+`},
		"quarantined":[{"id":"`+testID("2")+`","model":"ACME box","reason":{"type":"AgentDegraded","reason":"AgentUnresponsive"},"since":"2026-11-25T03:40:00Z"}],
		"last_upgrade":null,"problems":[]}`, r.Stdout)

	r = clitest.Run(t, "", "os", "status", "--verify")
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Equal(t, 3, strings.Count(r.Stdout, "verified"))
}

func TestStateCommand_ExplainsDamagedSlot(t *testing.T) {
	fx := newFixture(t, scarceSpace)
	at := t.TempDir()
	clitest.RunTool(t, "mount", fx.RecoveryDevice, at)
	require.NoError(t, os.Truncate(filepath.Join(at, upgrade.SlotFile(upgrade.Recovery)), 100<<10))
	unmount(t, at)
	require.Equal(t, api.ExitOK, clitest.Run(t, "", "os", "status").Code)
	r := clitest.Run(t, "", "os", "status", "--verify")
	require.Equal(t, api.ExitFailed, r.Code)
	require.Contains(t, r.Stderr, "`muster os upgrade --recovery IMAGE` to rewrite it")
}

func TestSlotCommands_FailEarlyWithoutSlots(t *testing.T) {
	fx := newFixture(t, scarceSpace)
	require.NoError(t, os.Remove(filepath.Join(fx.Run, "boot.json")))
	for _, args := range [][]string{
		{"os", "upgrade", "dir:/nowhere"},
		{"os", "rollback"},
		{"os", "reset", "--yes"},
		{"os", "status"},
		{"os", "drift"},
	} {
		r := clitest.Run(t, "", args...)
		require.Equal(t, api.ExitFailed, r.Code, args)
		if args[1] == "reset" { // reset has its own message
			require.Contains(t, r.Stderr, "systemctl stop muster")
		} else {
			require.Contains(t, r.Stderr, "not booted from a Muster A/B slot", args)
			require.Contains(t, r.Stderr, "muster os install --help", args)
		}
		require.Empty(t, r.Stdout)
	}
	require.Zero(t, fx.restarts)
}

func TestUnquarantineCommand_AcceptsDigestPrefix(t *testing.T) {
	fx := newFixture(t, scarceSpace)
	first, second := "ab1"+strings.Repeat("0", 61), "ab2"+strings.Repeat("0", 61)
	fx.quarantine(t, first, second)
	require.Contains(t, clitest.Run(t, "", "__complete", "os", "unquarantine", "").Stdout, first+"\n"+second+"\n")
	for _, c := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"ab", "--reason", "switch"}, api.ExitUsage, "2 quarantined images begin with"},
		{[]string{"ff", "--reason", "switch"}, api.ExitFailed, "is not quarantined on this machine"},
		{[]string{"sha256:ab2", "--reason", "switch"}, api.ExitOK, "any site-wide quarantine of the image was not lifted"},
		{[]string{"sha256:ab2", "--reason", "switch"}, api.ExitFailed, "is not quarantined on this machine"},
	} {
		r := clitest.Run(t, "", append([]string{"os", "unquarantine", "--run-dir", t.TempDir()}, c.args...)...)
		require.Equal(t, c.code, r.Code, r.Stderr)
		require.Contains(t, r.Stderr, c.want)
	}
	s, err := fx.State(t.Context(), false)
	require.NoError(t, err)
	require.Len(t, s.Quarantined, 1)
}

func TestRollbackCommand_RequiresConfirmation(t *testing.T) {
	fx := newFixture(t, scarceSpace)
	fx.bootSlot(t, "passive", "v0")
	require.NoError(t, fx.MarkGood(upgrade.Options{}))
	fx.bootSlot(t, "active", "v1")
	goodIn := func(slot string) bool {
		s, err := fx.State(t.Context(), false)
		require.NoError(t, err)
		return s.Slots[slot].Good
	}
	t.Run("terminal", func(t *testing.T) {
		clitest.FakeTerminal(t)
		r := clitest.Run(t, "no\n", "os", "rollback", "--reboot")
		require.Equal(t, api.ExitRefused, r.Code)
		require.Contains(t, r.Stderr, "this machine will run v0")
		require.Contains(t, r.Stderr, "nothing was changed")
		require.True(t, goodIn("active"))
	})
	require.Equal(t, api.ExitUsage, clitest.Run(t, "", "os", "rollback", "--reboot").Code, "no terminal and no --yes")
	require.Equal(t, api.ExitOK, clitest.Run(t, "", "os", "rollback", "--reboot", "--dry-run").Code)
	r := clitest.Run(t, "", "os", "rollback", "--reboot", "--yes")
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Equal(t, "the next boot will use the passive slot\n", r.Stdout)
	require.Equal(t, 1, fx.restarts)
	require.False(t, goodIn("active"))
	require.True(t, goodIn("passive"))
}

func TestRollbackCommand_RejectsImageNeverMarkedGood(t *testing.T) {
	newFixture(t, scarceSpace)
	r := clitest.Run(t, "", "os", "rollback", "--yes")
	require.Equal(t, api.ExitRefused, r.Code)
	require.Contains(t, r.Stderr, "has not passed a health check; use --force")
}

func TestResetCommand_RequiresConfirmation(t *testing.T) {
	fx := newFixture(t, scarceSpace)
	r := clitest.Run(t, "reset\n", "os", "reset")
	require.Equal(t, api.ExitUsage, r.Code, "no terminal")
	require.Contains(t, r.Stderr, "--yes")
	t.Run("terminal", func(t *testing.T) {
		clitest.FakeTerminal(t)
		r := clitest.Run(t, "yes\n", "os", "reset")
		require.Equal(t, api.ExitRefused, r.Code)
		require.Contains(t, r.Stderr, "will be lost")
		require.Zero(t, fx.restarts)
		require.Equal(t, api.ExitOK, clitest.Run(t, "reset\n", "os", "reset").Code)
	})
	require.Equal(t, api.ExitOK, clitest.Run(t, "", "os", "reset", "--yes").Code)
	require.Equal(t, 2, fx.restarts)

	next := func() string {
		env, err := os.ReadFile(filepath.Join(fx.OEM, "grubenv"))
		require.NoError(t, err)
		return string(env)
	}
	require.Contains(t, next(), "next_entry=statereset\n")
	require.Equal(t, api.ExitOK, clitest.Run(t, "", "os", "reset", "--cancel").Code)
	require.NotContains(t, next(), "statereset")
	require.Equal(t, 2, fx.restarts)
}

func TestResetCommand_RefusesEncryptionWithoutTPM(t *testing.T) {
	fx, dir := newFixture(t, scarceSpace), t.TempDir()
	previous := config.DefaultDirs
	config.DefaultDirs = []string{dir}
	t.Cleanup(func() { config.DefaultDirs = previous })
	write := func(path, text string) {
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	}
	write(filepath.Join(dir, "site.yaml"), `#cloud-config
install: {encrypted_partitions: [COS_PERSISTENT]}
users:
  - name: ada
    groups: [admin]
    ssh_authorized_keys: [ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl]
`)
	write(filepath.Join(fx.Root, node.DefaultStateDir, datadisk.RecordFile), "{}")

	r := clitest.Run(t, "", "os", "reset", "--yes")
	require.Equal(t, api.ExitRefused, r.Code, r.Stderr)
	require.Contains(t, r.Stderr, unlock.ErrNoTPM.Error())
	require.Zero(t, fx.restarts)

	write(filepath.Join(fx.Root, unlock.TPMDevice), "")
	r = clitest.Run(t, "", "os", "reset", "--yes")
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Contains(t, r.Stderr, "cannot keep a plaintext disk")
}

func TestResetCommand_SchedulesErasureOnlyOnceConfirmed(t *testing.T) {
	fx := newFixture(t, scarceSpace)
	require.Equal(t, api.ExitUsage, clitest.Run(t, "", "os", "reset", "--erase").Code)
	require.Equal(t, api.ExitOK, clitest.Run(t, "", "os", "reset", "--erase", "--dry-run").Code)
	require.False(t, fx.IsEraseRequested())
	require.Equal(t, api.ExitOK, clitest.Run(t, "", "os", "reset", "--erase", "--yes", "--no-reboot").Code)
	require.True(t, fx.IsEraseRequested())
	require.Zero(t, fx.restarts)
	require.Equal(t, api.ExitOK, clitest.Run(t, "", "os", "reset", "--erase", "--yes").Code)
	require.Equal(t, 1, fx.restarts)
}

func TestResetCommand_RequiresVolumesByName(t *testing.T) {
	fx := newFixture(t, scarceSpace)
	for _, dir := range []string{"pvc-1_shop_db", "lost+found", "storage-20261120T120000.000Z"} {
		require.NoError(t, os.MkdirAll(filepath.Join(fx.Root, "var/lib/rancher/k3s/storage", dir), 0o755))
	}
	require.Contains(t, clitest.Run(t, "", "os", "reset", "--dry-run").Stderr, "shop/db")
	require.Equal(t, api.ExitRefused, clitest.Run(t, "", "os", "reset", "--yes").Code)
	require.Zero(t, fx.restarts)
	for _, flag := range []string{"--lose-volumes=shop/db", "--erase"} {
		r := clitest.Run(t, "", "os", "reset", "--yes", flag)
		require.Equal(t, api.ExitOK, r.Code, r.Stderr)
		require.Contains(t, r.Stderr, "shop/db", flag)
	}
}

func TestDriftCommand_ListsChangesOrNone(t *testing.T) {
	fx := newFixture(t, scarceSpace)
	require.NoError(t, os.MkdirAll(filepath.Join(fx.Root, "etc"), 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(fx.Root, "etc/os-release"), []byte("v1etc/os-release"), 0o644))
	r := clitest.Run(t, "", "os", "drift")
	require.Equal(t, api.ExitOK, r.Code, r.Stderr)
	require.Contains(t, r.Stdout, "no drift")
	require.JSONEq(t, `[]`, clitest.Run(t, "", "os", "drift", "-o", "json").Stdout)
	require.NoError(t, os.WriteFile(filepath.Join(fx.OEM, "mine"), nil, 0o600))
	require.Equal(t, "/oem/mine\n", clitest.Run(t, "", "os", "drift").Stdout)
}

package config

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/cli/clitest"
	"github.com/muster-edge/muster/cli/machine"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/config/bootstage"
	"github.com/muster-edge/muster/config/trial"
	"github.com/muster-edge/muster/internal/host"
	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/boot"
)

func init() {
	newTestCommand = func() *cobra.Command {
		c := NewCommand()
		c.AddCommand(LinuxCommands()...)
		return c
	}
}

func TestStagesRun_RunsBeforeAndAfterWithoutToken(t *testing.T) {
	out := filepath.Join(t.TempDir(), "out")
	file := clitest.WriteConfig(t, `#cloud-config
stages:
  fs.after: [{commands: ["echo three >>`+out+`"]}]
  fs: [{name: mine, commands: ["echo two >>`+out+`"]}]
  fs.before: [{commands: ["echo one >>`+out+`"]}]
  boot: [{commands: ["echo never >>`+out+`"]}]
`)
	r := clitest.Run(t, "", "config", "stages", "run", "fs", "--config", file)
	require.Equal(t, clitest.Result{}, r)
	resp, err := os.ReadFile(out)
	require.NoError(t, err)
	require.Equal(t, "one\ntwo\nthree\n", string(resp))

	require.Equal(t, clitest.Result{}, clitest.Run(t, "", "config", "stages", "run", "rootfs", "--config", file), "an undefined stage succeeds")
}

// Validation has its own list of writable paths, because it runs on platforms where package upgrade/boot does not
// build.
func TestConfigValidate_AllowsWritablePaths(t *testing.T) {
	layout := boot.NewLayout(nil)
	writable := slices.Concat(layout.Ephemeral, layout.Persistent)
	for _, v := range layout.Volumes {
		writable = append(writable, v.Path)
	}
	files := "#cloud-config\nwrite_files:\n"
	for _, dir := range writable {
		files += fmt.Sprintf("- {path: %s/mine, content: mine}\n", dir)
	}
	const refused = "is on the read-only root file system"
	require.NotContains(t, fmt.Sprint(clitest.Run(t, "", "config", "validate", clitest.WriteConfig(t, files))), refused)
	files += "- {path: /usr/bin/mine, content: mine}\n"
	require.Contains(t, fmt.Sprint(clitest.Run(t, "", "config", "validate", clitest.WriteConfig(t, files))), refused)
}

func TestStagesRun_ReportsFailedStepAndContinues(t *testing.T) {
	out := filepath.Join(t.TempDir(), "out")
	file := clitest.WriteConfig(t,
		"#cloud-config\nstages: {boot: [{name: bad, commands: [exit 3]}, {name: good, commands: ['touch "+out+"']}]}\n")
	r := clitest.Run(t, "", "config", "stages", "run", "boot", "--config", file)
	require.Equal(t, api.ExitFailed, r.Code)
	require.Contains(t, r.Stderr, `step "bad"`)
	require.FileExists(t, out)
}

func TestStagesRun_SkipsInvalidConfigFile(t *testing.T) {
	out := filepath.Join(t.TempDir(), "out")
	file := clitest.WriteConfig(t, "#cloud-config\np2p: {rolle: x, role: 7}\nstages: {boot: [{commands: ['touch "+out+"']}]}\n")
	require.Equal(t, api.ExitUsage, clitest.Run(t, "", "config", "stages", "run", "boot", "--config", file).Code)
	require.NoFileExists(t, out)
	require.Equal(t, api.ExitUsage, clitest.Run(t, "", "config", "stages", "run").Code)
}

func TestRunStage_RunsDespiteOtherConfigErrors(t *testing.T) {
	image, oem, out := t.TempDir(), t.TempDir(), t.TempDir()
	put := func(dir, text string) {
		require.NoError(t, os.WriteFile(filepath.Join(dir, "a.yaml"), []byte("#cloud-config\n"+text), 0o600))
	}
	put(image, "stages: {boot: [{commands: ['touch "+out+"/image']}]}\n")
	put(oem, "p2p: {role: 7}\nstages: {boot: [{commands: ['touch "+out+"/mine']}]}\n")
	require.NoError(t, os.WriteFile(filepath.Join(oem, "b.yaml"), []byte("#cloud-config\n{"), 0o600))
	m := bootstage.Machine{
		Sources: config.Sources{Dirs: []string{image, oem}}, RunDir: t.TempDir(),
		Store: trial.New(t.TempDir(), t.TempDir(), host.Uptime),
	}
	var exit *api.ExitError
	require.ErrorAs(t, runStage(t.Context(), m, "boot"), &exit)
	require.Equal(t, api.ExitUsage, exit.Code)
	require.FileExists(t, out+"/image")
	require.FileExists(t, out+"/mine")

	require.NoError(t, os.Remove(out+"/image"))
	require.NoError(t, os.Remove(out+"/mine"))
	require.NoError(t, os.WriteFile(filepath.Join(oem, "b.yaml"),
		[]byte("#cloud-config\nstages: {boot: [{commands: ['touch "+out+"/mine']}]}\n"), 0o600))
	put(oem, "stages: {boot: {commands: 7}}\n")
	require.ErrorAs(t, runStage(t.Context(), m, "boot"), &exit)
	require.FileExists(t, out+"/image")
	require.FileExists(t, out+"/mine", "valid files still apply")
}

func TestStagesList_PrintsStagesAndSteps(t *testing.T) {
	file := clitest.WriteConfig(t,
		"#cloud-config\nstages: {network: [{name: a, commands: [x]}, {commands: [y]}], boot.before: [{name: b}]}\n")
	require.Equal(t, "boot.before: b\nnetwork: a, step 2\n", clitest.Run(t, "", "config", "stages", "list", "--config", file).Stdout)
	require.JSONEq(t, `[{"stage": "boot.before", "steps": ["b"]}, {"stage": "network", "steps": ["a", "step 2"]}]`,
		clitest.Run(t, "", "config", "stages", "list", "-o", "json", "--config", file).Stdout)
	require.Equal(t, "[]\n",
		clitest.Run(t, "", "config", "stages", "list", "-o", "json", "--config", clitest.WriteConfig(t, "#cloud-config\nhostname: a\n")).Stdout)
}

func TestStagesRun_SucceedsWithoutConfig(t *testing.T) {
	s := machine.StageSources(nil)
	require.Equal(t, machine.ImageConfigDir, s.Dirs[0], "the image has the lowest precedence")
	require.Empty(t, machine.StageSources([]string{"x"}).Dirs)
	require.Equal(t, clitest.Result{}, clitest.Run(t, "", "config", "stages", "run", "rootfs"))
}

func TestStagesRun_AppliesCloudInitKeys(t *testing.T) {
	systemtest.Needs(t, "root")
	dir := t.TempDir()
	file := clitest.WriteConfig(t, `#cloud-config
hostname: box-{{ trunc 4 .MachineID }}
users: [{name: ops, ssh_authorized_keys: ["github:ops"]}]
write_files: [{path: `+dir+`/written, permissions: "0600", content: hello}]
runcmd: [touch `+dir+`/run]
stages: {boot: [{name: mine, commands: [touch `+dir+`/mine]}]}
`)
	require.Equal(t, "boot: users, cloud-init, mine\ninitramfs: cloud-init\nnetwork: users\n",
		clitest.Run(t, "", "config", "stages", "list", "--config", file).Stdout)

	file = clitest.WriteConfig(t, `#cloud-config
write_files: [{path: `+dir+`/written, permissions: "0600", content: hello}]
runcmd: [touch `+dir+`/run]
`)
	require.Equal(t, clitest.Result{}, clitest.Run(t, "", "config", "stages", "run", "boot", "--config", file))
	require.FileExists(t, dir+"/run")
	text, err := os.ReadFile(dir + "/written")
	require.NoError(t, err)
	require.Equal(t, "hello", string(text))

	r := clitest.Run(t, "", "config", "validate",
		clitest.WriteConfig(t, "#cloud-config\nusers: [default, {name: ops, groups: 'adm, sudo'}]\nruncmd: [[ls, -l]]\n"))
	require.Equal(t, api.ExitOK, r.Code, "cloud-init syntax is accepted")
	require.Equal(t, 1, strings.Count(r.Stderr, "\n"), r.Stderr)
	require.Contains(t, r.Stderr, "users[0]: Muster's image has no default user")
}

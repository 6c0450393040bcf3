package node

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/config"
	"github.com/muster-edge/muster/roles"
)

func TestStageRunner_RunsOncePerBootAndReportsFailures(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "ran")
	a := newTestAgent(t, "box", loopbackConfig(testToken(t), "", 1)+`
stages:
  kairos-agent.bootstrap:
  - commands: ["echo bootstrap >> `+file+`"]
  provider-kairos.bootstrap.before.master/ha:
  - commands: ["echo before >> `+file+`"]
  provider-kairos.bootstrap.after.master/ha:
  - commands: ["echo after >> `+file+`"]
  provider-kairos.bootstrap.before.worker:
  - name: broken
    commands: ["echo broken >> `+file+`; echo S3cret; exit 3"]
  muster.restart:
  - commands: ["test -e `+dir+`/backup"]
  muster.check:
  - name: camera
    commands: ["test -e `+dir+`/video0"]
`)
	ran := func() string {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		return strings.Join(strings.Fields(string(text)), " ")
	}
	a.start()
	a.waitUntil("running", func() bool { return a.phase().Phase == api.PhaseRunning })
	require.Equal(t, "bootstrap", ran())
	a.stop()
	a.start()
	a.waitUntil("running again", func() bool { return a.phase().Phase == api.PhaseRunning })
	require.Equal(t, "bootstrap", ran(), "the agent started again, the machine did not")

	started := 0
	start := func() error { started++; return nil }
	failed := errors.New("no k3s binary")
	require.ErrorIs(t, a.stages.AroundK3sStart(t.Context(), roles.MasterHA, func() error { return failed }), failed)
	require.Equal(t, "bootstrap before", ran())
	for range 3 {
		require.NoError(t, a.stages.AroundK3sStart(t.Context(), roles.MasterHA, start))
	}
	require.Equal(t, 3, started)
	require.Equal(t, "bootstrap before after", ran())

	for range 2 {
		require.NoError(t, a.stages.AroundK3sStart(t.Context(), roles.Worker, start), "a failed stage does not stop the node")
	}
	require.Equal(t, "bootstrap before after broken", ran(), "nor is it run again")
	all := a.conditions()
	i := slices.IndexFunc(all, func(r condition.Report) bool { return r.Args["stage"] != "" })
	require.NotEqual(t, -1, i)
	failure := all[i]
	require.Equal(t, condition.TypeConfigInvalid, failure.Type)
	require.Equal(t, "provider-kairos.bootstrap.before.worker", failure.Args["stage"])
	require.Contains(t, failure.Args["error"], "broken")
	require.NotContains(t, failure.Args["error"], "S3cret")
	client := a.client()
	defer client.Close()
	output, err := api.Call(t.Context(), client, api.GetStepOutput, nil)
	require.NoError(t, err)
	require.Contains(t, output, "  S3cret")

	require.ErrorContains(t, a.stages.beforeRestart(t.Context()), `run stage "muster.restart": command failed`)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "backup"), nil, 0o600))
	require.NoError(t, a.stages.beforeRestart(t.Context()), "it is run each time")
	require.ErrorContains(t, a.stages.Check(t.Context()), `step "camera": command failed`)
}

func TestStageRunner_RemembersStepsAcrossAgentRestart(t *testing.T) {
	dir, base := t.TempDir(), loopbackConfig(testToken(t), "", 1)
	withStep := func(name string) *stageRunner {
		text := base + "\nstages: {kairos-agent.bootstrap: [{name: " + name + "}]}\n"
		s := &stageRunner{config: testConfig(t, text), dir: dir}
		s.load(imageSources(t, "stages: {kairos-agent.bootstrap: [{name: image}]}", text))
		return s
	}
	first, second := withStep("a"), withStep("b")
	require.Empty(t, second.Superseded(second.config), "the stage has yet to run")
	first.runOnce(t.Context(), stageBootstrap)
	require.Equal(t, []string{stageBootstrap}, second.Superseded(second.config))
	require.Empty(t, second.Superseded(first.config), "the change was undone")
}

// imageSources returns the sources of a machine whose image has one file in /system/oem.
func imageSources(t *testing.T, image, site string) config.Sources {
	src := config.Sources{Dirs: []string{t.TempDir(), t.TempDir()}}
	for i, text := range []string{image, site} {
		require.NoError(t, os.WriteFile(filepath.Join(src.Dirs[i], "50.yaml"), []byte(text), 0o600))
	}
	return src
}

func TestAgent_RunsStagesOfImageBeforeThoseOfSite(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	site := loopbackConfig(testToken(t), "", 1) + `
stages:
  kairos-agent.bootstrap: [{commands: ["echo site >> ` + dir + `/ran"]}]
`
	a := newTestAgent(t, "box", site)
	a.opts.StageSources = imageSources(t, `#cloud-config
stages:
  kairos-agent.bootstrap: [{commands: ["echo image >> `+dir+`/ran"]}]
  muster.check: [{name: broker, commands: ["test -e `+dir+`/broker"]}]
`, site)
	a.start()
	a.waitUntil("the image's check fails", func() bool {
		return slices.ContainsFunc(a.view.status().Faults(), func(f api.Fault) bool { return f.Code == condition.CustomCheckFailed })
	})
	ran, err := os.ReadFile(dir + "/ran")
	require.NoError(t, err)
	require.Equal(t, "image\nsite\n", string(ran))
	require.NoError(t, os.WriteFile(dir+"/broker", nil, 0o600))
	require.NoError(t, a.stages.Check(t.Context()))
}

func TestStageRunner_AddsCheckOfSiteToThatOfImage(t *testing.T) {
	base := loopbackConfig(testToken(t), "", 1)
	for check, failed := range map[string][]string{"[{name: site, commands: [exit 1]}]": {"image", "site"}, "[]": {"image"}, "": {"image"}} {
		site := base + "\nstages:\n  muster.check: " + check
		s := &stageRunner{config: testConfig(t, site)}
		s.load(imageSources(t, "stages: {muster.check: [{name: image, commands: [exit 1]}]}", site))
		err := s.Check(t.Context())
		for _, name := range failed {
			require.ErrorContains(t, err, `step "`+name+`"`)
		}
	}
}

func TestStageRunner_FailsCheckUntilManifestsAreCopied(t *testing.T) {
	s := &stageRunner{config: testConfig(t, loopbackConfig(testToken(t), "", 1))}
	s.load(config.Sources{})
	var copyErr error = syscall.ENOSPC
	s.requireManifests(func() error { return copyErr })
	require.True(t, s.hasCheck())
	require.ErrorContains(t, s.Check(t.Context()), copyErr.Error())
	copyErr = nil
	require.NoError(t, s.Check(t.Context()))
}

func TestStageRunner_FailsCheckIfFileOfImageIsSkipped(t *testing.T) {
	site := loopbackConfig(testToken(t), "", 1)
	for image, isValid := range map[string]bool{
		"#cloud-config\nstages: {boot: [{commands: [date]}]}":       true,
		"name: as in Kairos\nstages: {boot: [{commands: [date]}]}":  true,
		"#cloud-config\nstages: {muster.check: [{commands: [date]}": false,
		"#cloud-config\nstages: {muster.check: [{commands: 3}]}":    false,
		"stages: {muster.check: [{commands: [date]}":                false,
	} {
		s := &stageRunner{config: testConfig(t, site)}
		s.load(imageSources(t, image, site))
		require.Equal(t, !isValid, s.hasCheck(), image)
		if err := s.Check(t.Context()); isValid {
			require.NoError(t, err, image)
		} else {
			require.ErrorContains(t, err, "50.yaml", image)
			t.Log(err)
		}
	}
}

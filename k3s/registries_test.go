package k3s

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/upstream"
)

const testMirror = "http://127.0.0.1:1005"

func TestDriver_RestartsServerOnceForMirror(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	require.NoError(t, d.Apply(t.Context(), joiningServer()))
	m.waitStarts(1)
	changed := with(joiningServer(), func(s *Spec) { s.Mirror = testMirror })
	require.NoError(t, d.Apply(t.Context(), changed))
	require.Equal(t, condition.K3sConfigChanged.New(), d.State().RestartReason)
	require.False(t, d.State().UsesMirror)
	require.NoError(t, d.Apply(t.Context(), with(changed, func(s *Spec) { s.AllowRestart = true })))
	require.Contains(t, m.waitStarts(2).Args, "--private-registry="+filepath.Join(d.opts.RunDir, registriesFile))

	d = m.restartedDriver(d)
	for _, spec := range []Spec{changed, joiningServer()} {
		require.NoError(t, d.Apply(t.Context(), spec))
		require.Empty(t, d.State().RestartReason)
		require.True(t, d.State().UsesMirror)
	}
	require.NoError(t, d.Stop(t.Context()))
}

func TestWriteRegistries_PutsMirrorFirstForEveryRegistry(t *testing.T) {
	m := newMachine(t)
	m.write(upstream.RegistriesFile, "configs: [password: hunter2")
	m.write("/etc/mine.yaml", `
mirrors: {docker.io: {endpoint: [https://cache.example], rewrite: {"^a": b}}}
configs: {quay.io: {auth: {username: me, password: 0123}, tls: {insecure_skip_verify: true}}}`)
	d := m.driver()
	_, err := d.writeRegistries(Spec{Mirror: testMirror})
	require.ErrorContains(t, err, upstream.RegistriesFile)
	require.NotContains(t, err.Error(), "hunter2")

	_, err = d.writeRegistries(Spec{Mirror: testMirror, Args: []string{"--private-registry /etc/mine.yaml"}})
	require.NoError(t, err)
	text, err := os.ReadFile(filepath.Join(d.opts.RunDir, registriesFile))
	require.NoError(t, err)
	require.YAMLEq(t, `
mirrors:
  "*": {endpoint: [`+testMirror+`]}
  docker.io: {endpoint: [`+testMirror+`, https://cache.example], rewrite: {"^a": b}}
  quay.io: {endpoint: [`+testMirror+`]}
configs: {quay.io: {auth: {username: me, password: "0123"}, tls: {insecure_skip_verify: true}}}`, string(text))
}

func TestWriteRegistries_FollowsEditsAndKeepsPasswordsPrivate(t *testing.T) {
	m := newMachine(t)
	d := m.driver()
	path := filepath.Join(d.opts.RunDir, registriesFile)
	for _, password := range []string{"first", "second"} {
		m.write(upstream.RegistriesFile, "configs: {quay.io: {auth: {password: "+password+"}}}")
		_, err := d.writeRegistries(Spec{Mirror: testMirror})
		require.NoError(t, err)
		written, err := readRegistries(path)
		require.NoError(t, err)
		require.Equal(t, password, written.Configs["quay.io"].Auth["password"])
		info, err := os.Stat(path)
		require.NoError(t, err)
		require.EqualValues(t, 0o600, info.Mode().Perm())
	}
}

func TestSpecRender_DisablesEmbeddedRegistryWithMirror(t *testing.T) {
	text, err := with(joiningServer(), func(s *Spec) { s.EmbeddedRegistry, s.Mirror = true, testMirror }).render()
	require.NoError(t, err)
	require.NotContains(t, string(text), "embedded-registry")
}

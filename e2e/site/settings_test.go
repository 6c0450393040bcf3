package site

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/lab"
	"github.com/muster-edge/muster/roles"
)

// editedConfig returns the site's configuration with other values for some dotted keys. nil removes a key.
func (s *testSite) editedConfig(master string, values map[string]any) string {
	s.t.Helper()
	root := map[string]any{}
	text := s.run(master, "sh", "-c", "muster config show --raw 2>/dev/null")
	require.NoError(s.t, yaml.Unmarshal([]byte(text), &root))
	if _, sets := values["p2p.masters"]; sets {
		values = maps.Clone(values)
		values["p2p.auto.ha.master_nodes"], values["p2p.auto.ha.enable"] = nil, nil
	}
	for key, value := range values {
		delete(root, key) // its dotted form
		block, path := root, strings.Split(key, ".")
		for _, name := range path[:len(path)-1] {
			if block[name] == nil {
				block[name] = map[string]any{}
			}
			block = block[name].(map[string]any)
		}
		if block[path[len(path)-1]] = value; value == nil {
			delete(block, path[len(path)-1])
		}
	}
	edited, err := yaml.Marshal(root)
	require.NoError(s.t, err)
	return "#cloud-config\n" + string(edited)
}

// setConfig changes one key of the site's configuration, and returns once that is committed.
func (s *testSite) setConfig(master, key string, value any) {
	s.t.Helper()
	s.setConfigKeys(master, map[string]any{key: value})
}

// setConfigKeys is like setConfig for several keys. nil removes a key.
func (s *testSite) setConfigKeys(master string, values map[string]any) {
	s.t.Helper()
	req := api.ConfigurationRequest{Action: api.ConfigurationApply, Text: s.editedConfig(master, values)}
	s.eventually(shortTimeout, fmt.Sprint("the site accepts ", slices.Sorted(maps.Keys(values))), func() error {
		_, err := callAgent(s, master, api.ChangeConfig, req)
		return err
	})
}

func (s *testSite) policy(name string) roles.Policy {
	s.t.Helper()
	policy, err := callAgent(s, name, api.GetPolicy, nil)
	require.NoError(s.t, err)
	return policy
}

func callAgent[Req, Resp any](s *testSite, name string, e api.Endpoint[Req, Resp], req Req) (none Resp, _ error) {
	agent, err := s.Client(s.t.Context(), s.rows()[name].ID)
	if err != nil {
		return none, err
	}
	defer agent.Close()
	return api.Call(s.t.Context(), agent, e, req)
}

// One file changes the number of masters, the window and the release. Nothing reboots until the window allows it.
func TestSettings_OneFileOwnsPolicyWindowAndRelease(t *testing.T) {
	t.Parallel()
	config := newConfig(t)
	config.NoK3s, config.MinimumNodes = true, 3
	config.Extra = map[string]any{"upgrade": map[string]any{"allow-insecure-registries": true}}
	s := startSite(t, 3, config, withoutK3sBinary, withImage(buildImage(t, "v1", nil)))
	s.waitReady(formTimeout)
	master, p := s.masters()[0], s.newPublisher()
	digest := p.publish(buildImage(t, "v2", nil), "v2", map[string]string{})
	apply := func(code int, text string, flags ...string) string {
		t.Helper()
		s.runWithStdin(master, text, "sh", "-c", "cat >/tmp/site.yaml")
		command := slices.Concat([]string{"muster", "config", "apply", "--yes", "/tmp/site.yaml"}, flags)
		if code == api.ExitOK {
			return s.run(master, command...)
		}
		return s.requireExit(code, master, command...)
	}
	text := s.editedConfig(master, map[string]any{
		"p2p.masters": 3, "cosign-key": []string{p.public}, "upgrade.release": p.repository + "@" + digest,
		"upgrade.window": time.Now().AddDate(0, 0, 3).Format("Mon") + " 02:00-03:00 Europe/Berlin",
	})
	t.Log(apply(api.ExitTimeout, text))
	s.waitRows(formTimeout, "all are masters", func(r lab.NodeStatus) bool { return r.Role.IsMaster() })
	s.run(master, "muster", "node", "reboot")
	s.waitCondition(shortTimeout, master, condition.WaitingForWindow)
	s.run(master, "muster", "node", "reboot", "--cancel")
	for name, row := range s.rows() {
		require.Equal(t, "v1", row.ImageVersion, name)
		require.Equal(t, p.public, s.run(name, "cat", "/usr/local/.muster/signing-keys"))
	}

	s.setConfig(master, "upgrade.window", nil)
	s.eventually(readyTimeout, "a node has booted the release", func() error {
		status, err := s.rollout(master)
		if !slices.ContainsFunc(status.Machines, func(m api.RolloutMachine) bool { return m.ImageVersion == "v2" }) {
			return fmt.Errorf("%+v: %w", status, err)
		}
		return nil
	})
}

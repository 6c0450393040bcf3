package config

import "go.yaml.in/yaml/v3"

// ForJoiner returns the cloud-config with which another machine joins this machine's site. It contains everything,
// including the blocks that Muster does not decode, except machine-specific keys such as the host name, role and
// install disk.
//
// The result sets join_only, because two machines with minimum_nodes: 1 would bootstrap two sites. If there is a
// config_url, join_only is left to the remote configuration, which may also set minimum_nodes. The caller passes an
// empty token if the remote configuration supplies the token.
func (c *Config) ForJoiner(token string) ([]byte, error) {
	shared, _, _ := splitTree(c.root, isMachineKey)
	root := shared.YAML()
	if c.root.Get("config_url") == nil {
		setKey(root, "p2p.minimum_nodes", nil)
		setKey(root, "p2p.join_only", &yaml.Node{Kind: yaml.ScalarNode, Value: "true"})
	}
	if token != "" {
		setKey(root, "p2p.network_token", &yaml.Node{Kind: yaml.ScalarNode, Value: token})
	}
	return encode(root)
}

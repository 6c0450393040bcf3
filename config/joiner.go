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
	joins := c.root.Get("config_url") == nil
	if !joins && token == "" {
		return encode(root)
	}
	mesh := ensureMap(root, "p2p")
	set := func(name, value string) {
		mesh.Content = append(mesh.Content,
			&yaml.Node{Kind: yaml.ScalarNode, Value: name}, &yaml.Node{Kind: yaml.ScalarNode, Value: value})
	}
	if joins {
		deleteKey(mesh, "join_only")
		deleteKey(mesh, "minimum_nodes")
		set("join_only", "true")
	}
	if token != "" {
		set("network_token", token)
	}
	return encode(root)
}

func deleteKey(m *yaml.Node, key string) {
	for i := 0; i+1 < len(m.Content); i += 2 {
		if m.Content[i].Value == key {
			m.Content = append(m.Content[:i:i], m.Content[i+2:]...)
			return
		}
	}
}

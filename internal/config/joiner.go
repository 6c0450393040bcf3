package config

import "gopkg.in/yaml.v3"

// ForJoiner returns the cloud-config with which another machine joins this one's site. It contains everything,
// including foreign blocks, except machine-specific keys such as the host name, role and install disk.
//
// The result sets join_only, because two machines with minimum_nodes: 1 would bootstrap two sites. With a config_url
// this is left to the remote configuration, which may set minimum_nodes too. If that also supplies the token, token is
// "".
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

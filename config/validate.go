package config

import (
	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/tree"
)

// TokenChecker validates a network token. Its error must not contain the token. A nil TokenChecker accepts any token.
type TokenChecker func(token string) error

// Parse parses one file as a complete configuration, which may be an installer's. name is used in messages. The error
// is an *InvalidError. No machine has the file yet, so severe warnings are errors. Parse writes and fetches nothing.
func Parse(name string, data []byte, check TokenChecker) (*Config, []Warning, error) {
	d := decoder{config: defaults(), checkToken: check}
	if root := parse(name, data, &d.Report); root != nil {
		tree.RejectCiphertext(root, &d.Report)
		if cloudInit := stagespec.ExtractCloudInit(root); cloudInit != nil {
			d.config.stages.CloudInit = []*tree.Node{cloudInit}
		}
		d.decode(root)
		if len(d.Problems) == 0 {
			d.applyRules()
		}
	}
	d.PromoteSevere()
	if err := d.Err(); err != nil {
		return nil, d.Warnings(), err
	}
	return d.config, d.Warnings(), nil
}

// ParseSite parses a site-wide configuration like [Parse]. It ignores local keys (see [SplitLocal]), which each machine
// supplies. Settings that would break K3s or Muster on every machine are errors, so that no machine has to try them.
func ParseSite(name string, data []byte) (*Config, []Warning, error) {
	return parseSite(name, data, false)
}

// ParseNode is like [ParseSite] for a node's copy of the site's configuration, which may be a [WorkerPart].
func ParseNode(name string, data []byte) (*Config, []Warning, error) {
	return parseSite(name, data, true)
}

// CheckNode is [ParseNode] without the result.
func CheckNode(name string, data []byte) ([]Warning, error) {
	_, warnings, err := ParseNode(name, data)
	return warnings, err
}

func parseSite(name string, data []byte, oneNode bool) (*Config, []Warning, error) {
	d := decoder{config: defaults(), siteWide: true}
	if root := parse(name, data, &d.Report); root != nil {
		if token := root.Get("p2p").Get("network_token"); token != nil && token.Text == redacted {
			d.Errorf(token.Origin, "p2p.network_token", "this file is redacted output of `muster config show`; use "+
				"`muster config show --raw` to get the site's configuration file")
			return nil, d.Warnings(), d.Err()
		}
		if key, mark := findMark(root, keyFromSite, keyValuesOmitted); !oneNode && key != "" {
			d.Errorf(mark.Origin, key, "this file is a worker's copy and lacks "+
				"the masters' settings. Run `muster config show --raw` on a master, or add those settings and remove this key")
			return nil, d.Warnings(), d.Err()
		}
		tree.RejectCiphertext(root, &d.Report)
		root, _, _ = splitTree(root, isLocalKey)
		if cloudInit := stagespec.ExtractCloudInit(root); cloudInit != nil {
			d.config.stages.CloudInit = []*tree.Node{cloudInit}
		}
		d.decode(root)
		if token := "p2p.network_token"; len(d.Problems) == 0 {
			d.config.P2P.NetworkToken, d.config.origins[token] = redacted, root.Origin
			d.applyRules()
		}
	}
	d.PromoteSevere()
	return d.config, d.Warnings(), d.Err()
}

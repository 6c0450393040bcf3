package config

import (
	"cmp"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/tree"
)

// TokenChecker validates a network token. Its error must not contain the token. A nil TokenChecker accepts any token.
type TokenChecker func(token string) error

// Parse parses one file as a complete configuration, which may be an installer's. name is used in messages. The error
// is an *InvalidError. No machine has the file yet, so severe warnings are errors. Parse writes and fetches nothing.
func Parse(name string, data []byte, check TokenChecker) (*Config, []Warning, error) {
	d := decoder{config: defaults(), checkToken: check}
	d.validate(parse(name, data, &d.Report))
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

func parseSite(name string, data []byte, oneNode bool) (*Config, []Warning, error) {
	d := decoder{config: defaults(), siteWide: true}
	d.validateSite(parse(name, data, &d.Report), oneNode)
	return d.config, d.Warnings(), d.Err()
}

// CheckSite validates a site's configuration like [ParseSite], and its local keys like [Parse].
func CheckSite(name string, data []byte) error {
	d := decoder{config: defaults(), siteWide: true}
	return d.checkSite(parse(name, data, &d.Report))
}

// CheckMerged is like [CheckSite] for the result of [MergeOverlays]. Its errors point into the overlays.
func CheckMerged(root *tree.Node) error {
	d := decoder{config: defaults(), siteWide: true}
	return d.checkSite(normalize(root.Sorted()))
}

// checkSite validates root as a site's configuration, and then as a machine's.
func (d *decoder) checkSite(root *tree.Node) error {
	d.validateSite(root, false)
	machine := decoder{config: defaults()}
	machine.config.P2P.NetworkToken = redacted // the file may omit it, and is still not for a standalone machine
	machine.validate(root)
	return cmp.Or(d.Err(), machine.Err())
}

// validateSite is like validate, and also rejects the texts that only look like a site's configuration.
func (d *decoder) validateSite(root *tree.Node, oneNode bool) {
	if token := root.Get("p2p").Get("network_token"); token != nil && token.Text == redacted {
		d.Errorf(token.Origin, "p2p.network_token", "this file is redacted output of `muster config show`; use "+
			"`muster config show --raw` to get the site's configuration file")
		return
	}
	if key, mark := findMark(root, keyFromSite, keyValuesOmitted); !oneNode && key != "" {
		d.Errorf(mark.Origin, key, "this file is a worker's copy and lacks "+
			"the masters' settings. Run `muster config show --raw` on a master, or add those settings and remove this key")
		return
	}
	d.validate(root)
}

// validate decodes a configuration that no machine has yet. root is nil if it could not be parsed.
func (d *decoder) validate(root *tree.Node) {
	if root == nil {
		return
	}
	tree.RejectCiphertext(root, &d.Report)
	if d.siteWide {
		root, _, _ = splitTree(root, isLocalKey)
		d.config.P2P.NetworkToken = redacted
		d.config.origins["p2p.network_token"] = root.Origin
	}
	if cloudInit := stagespec.ExtractCloudInit(root); cloudInit != nil {
		d.config.stages.CloudInit = []*tree.Node{cloudInit}
	}
	d.decode(root)
	if len(d.Problems) == 0 {
		d.applyRules()
	}
	d.PromoteSevere()
}

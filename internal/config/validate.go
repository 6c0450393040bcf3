package config

import (
	"github.com/muster-edge/muster/internal/config/steps"
	"github.com/muster-edge/muster/internal/config/tree"
)

// TokenChecker says what is wrong with a network token, without showing any of it. nil takes any text.
type TokenChecker func(token string) error

// Parse reads one file as if it were the whole configuration, an installer's too. name stands in the messages. The error is an
// *InvalidError; nothing is ever written or fetched.
func Parse(name string, data []byte, check TokenChecker) (*Config, []Warning, error) {
	d := decoder{config: defaults(), checkToken: check}
	if root := parse(name, data, &d.Report); root != nil {
		if cloudInit := steps.ExtractCloudInit(root); cloudInit != nil {
			d.config.stages.CloudInit = []*tree.Node{cloudInit}
		}
		d.decode(root)
		if len(d.Problems) == 0 {
			d.applyRules()
		}
	}
	if err := d.Err(); err != nil {
		return nil, d.Warnings(), err
	}
	return d.config, d.Warnings(), nil
}

// CheckSite is Parse for what all machines of a site are to get. The keys that belong to one machine ([SplitLocal]) do not count:
// each machine has them. What ends K3s or Muster on every machine is refused, so that none has to try it.
func CheckSite(name string, data []byte) ([]Warning, error) { return checkSite(name, data, false) }

// CheckNode is [CheckSite] for a text that one node alone is to get, which may be a [WorkerPart].
func CheckNode(name string, data []byte) ([]Warning, error) { return checkSite(name, data, true) }

func checkSite(name string, data []byte, oneNode bool) ([]Warning, error) {
	d := decoder{config: defaults(), siteWide: true}
	if root := parse(name, data, &d.Report); root != nil {
		if token := root.Get("p2p").Get("network_token"); token != nil && token.Text == redacted {
			d.Errorf(token.Origin, "p2p.network_token", "this is what `muster config show` prints for people, and all secrets are "+
				"gone from it: `muster config show --given` prints the file of the site")
			return d.Warnings(), d.Err()
		}
		if !oneNode && IsWorkerPart(data) {
			d.Errorf(root.Get("k3s").Get("from_site").Origin, keyFromSite, "this file is a worker's copy and lacks the "+
				"masters' settings. Run `muster config show --given` on a master, or add them and remove this key")
			return d.Warnings(), d.Err()
		}
		root, _, _ = splitTree(root, isLocalKey)
		if cloudInit := steps.ExtractCloudInit(root); cloudInit != nil {
			d.config.stages.CloudInit = []*tree.Node{cloudInit}
		}
		d.decode(root)
		if token := "p2p.network_token"; len(d.Problems) == 0 {
			d.config.P2P.NetworkToken, d.config.origins[token] = redacted, root.Origin
			d.applyRules()
		}
	}
	d.PromoteSevere()
	return d.Warnings(), d.Err()
}

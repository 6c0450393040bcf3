package fleet

import (
	"fmt"
	"strconv"

	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
)

const (
	// boxesLabel is the number of a site's machines.
	boxesLabel = "boxes"
	// maxDefaultMasters tolerate the loss of one. Further machines are workers.
	maxDefaultMasters = 3
)

func parseBoxes(value string) (int, error) {
	boxes, err := strconv.Atoi(value)
	if err != nil || boxes < 1 {
		return 0, fmt.Errorf("the label %s must be the number of the site's machines, not %.64q", boxesLabel, value)
	}
	return boxes, nil
}

// setSizeDefaults derives the settings that the files omit from the label boxes, if the site has it.
func setSizeDefaults(p2p *tree.Node, labels map[string]string) {
	boxes, err := parseBoxes(labels[boxesLabel])
	if err != nil || !p2p.Is(tree.Map) {
		return
	}
	setDefault := func(key, tag, text string) {
		if p2p.Get(key) == nil {
			p2p.Set(key, p2p.Origin, scalar(tag, text))
		}
	}
	setDefault("minimum_nodes", "!!int", strconv.Itoa(boxes))
	masters, relays := min(boxes, maxDefaultMasters), items(p2p.Get("relays"))
	if masters == 2 && len(relays) == 0 && p2p.Get("witness").IsBlank() {
		masters = 1 // two require a witness
	}
	if p2p.Get("auto").Get("ha") == nil { // Kairos's way to set the masters
		setDefault("masters", "!!int", strconv.Itoa(masters))
	}
	if len(relays) > 0 && field(p2p, "masters") == "2" {
		if spec, err := witness.ParseRelaySpec(relays[0].Text); err == nil {
			setDefault("witness", "!!str", spec.Witness().String())
		}
	}
}

// Machines returns how many machines the site is configured to have, at least.
func (s Desired) Machines() int {
	p2p := s.root.Get("p2p")
	machines := 1
	if p2p.Get("minimum_nodes").IsBlank() {
		machines = roles.DefaultMinimumNodes
	}
	for _, text := range []string{s.Site.Labels[boxesLabel], field(p2p, "minimum_nodes"), field(p2p, "masters")} {
		n, _ := strconv.Atoi(text) // it may be absent or encrypted
		machines = max(machines, n)
	}
	return machines
}

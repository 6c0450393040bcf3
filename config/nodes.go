package config

import (
	"encoding/json"
	"net"
	"slices"
	"strings"

	"github.com/libp2p/go-libp2p/core/peer"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/roles"
)

// maxTableSize limits the table of nodes, in bytes of JSON. It shares one ledger record with the other settings.
const maxTableSize = 24 << 10

// rowFields validate the keys of a row that hold a string.
var rowFields = map[string]*Field{
	"role": {Choices: []string{"master", "worker"}},
	"mac": {check: func(text string) string {
		mac, _ := net.ParseMAC(text) // empty on error
		return unless(len(mac) == 6, "must be a MAC address such as 52:54:00:12:34:56")
	}},
	"serial": {check: func(text string) string {
		return unless(text != "" && text == sanitize.Line(text), "must be a serial number from `muster nodes -o wide`")
	}},
	"id": {check: func(text string) string {
		id, err := peer.Decode(text)
		return unless(err == nil && id.String() == text, "must be an ID from `muster nodes -o wide`")
	}},
}

// unless returns problem, or "" if ok is true.
func unless(ok bool, problem string) string {
	if ok {
		return ""
	}
	return problem
}

func (d *decoder) decodeNodes(key string, n *tree.Node) roles.NodeTable {
	table := roles.NodeTable{}
	selectors := map[string]string{} // the names of the rows
	for _, e := range d.mapEntries(key, n) {
		path := key + "." + tree.SafeKey(e.Key)
		row := d.decodeRow(path, e.Value)
		switch selector := row.Selector(); {
		case !roles.IsLabel(e.Key) || e.Key == "localhost":
			d.Errorf(e.Origin, path, "must be at most 63 lower-case letters, digits and inner hyphens, and not localhost")
		case selector != row.MAC+row.Serial+string(row.ID):
			d.Errorf(e.Origin, path, "must have only one of mac, serial and id")
		case selectors[selector] != "":
			d.Errorf(e.Origin, path, "selects the same machine as %s; merge the two rows", selectors[selector])
		case selector != "":
			selectors[selector] = e.Key
		}
		table[e.Key] = row
	}
	if text, _ := json.Marshal(table); len(text) > maxTableSize { // strings always encode
		d.Errorf(n.Origin, key, "takes %d bytes, but the limit is %d; list only the machines that differ", len(text), maxTableSize)
	}
	return table
}

// mapEntries returns the entries of a value that must be a map or empty.
func (d *decoder) mapEntries(key string, n *tree.Node) []tree.Entry {
	if n.Kind != tree.Map && !n.IsNull() {
		d.Errorf(n.Origin, key, "must be a map, got %s", n.TypeName())
	}
	return n.Entries
}

func (d *decoder) decodeRow(path string, n *tree.Node) (row roles.Row) {
	texts := map[string]string{}
	for _, e := range d.mapEntries(path, n) {
		switch key, field := path+"."+tree.SafeKey(e.Key), rowFields[e.Key]; {
		case e.Key == "labels":
			row.Labels = d.decodeLabels(key, e.Value)
		case e.Key == "taints":
			row.Taints = append(row.Taints, d.decodeList(key, &Field{checkItem: func(text string) string {
				isValid := len(flags.ParseTaints(text)) == 1 && !strings.Contains(text, ",")
				return unless(isValid, "must be a taint such as gpu=true:NoSchedule, outside node.kubernetes.io")
			}}, e.Value)...)
		case field == nil:
			d.Errorf(e.Origin, key, "unknown key; the keys are mac, serial, id, role, labels and taints")
		case d.expectString(key, e.Value) && d.validateString(key, field, e.Value):
			texts[e.Key] = e.Value.Text
		}
	}
	mac, _ := net.ParseMAC(texts["mac"]) // empty if there is none
	row.MAC, row.Serial, row.ID = mac.String(), texts["serial"], roles.NodeID(texts["id"])
	row.Role = roles.Role(texts["role"])
	return row
}

func (d *decoder) decodeLabels(key string, n *tree.Node) (labels []string) {
	for _, e := range d.mapEntries(key, n) {
		label := e.Key + "=" + e.Value.Text
		if e.Value.Kind != tree.Scalar || !flags.IsManagedLabel(label) {
			d.Errorf(e.Origin, key+"."+tree.SafeKey(e.Key), "must be a label that a kubelet may set, such as gpu: \"true\"; "+
				"most under kubernetes.io are reserved")
		}
		labels = append(labels, label)
	}
	slices.Sort(labels)
	return labels
}

// checkRowTaints rejects a taint that a node could get twice, in either role. Kubernetes would not register that Node.
func (r rules) checkRowTaints() {
	c := r.config
	for _, name := range c.Nodes.Names() {
		taken := append(c.MasterTaints(), c.WorkerTaints()...)
		for _, text := range c.Nodes[name].Taints {
			taint := flags.ParseTaints(text)[0]
			if slices.ContainsFunc(taken, taint.Replaces) {
				r.Errorf(c.Origin("nodes"), "nodes."+name+".taints", "%s:%s is already set, in this row or by --node-taint; keep only one",
					taint.Key, taint.Effect)
			}
			taken = append(taken, taint)
		}
	}
}

// checkRowSteps warns about a step whose condition is the name that a row gives to a machine. The agent sets that
// hostname, after the boot stages have run.
func (r rules) checkRowSteps() {
	c := r.config
	if len(c.Nodes) == 0 {
		return
	}
	for _, step := range c.Stages().AutomaticSteps() {
		hasSelector := c.Nodes[step.Node].Selector() != ""
		if kind, _ := stagespec.KindOf(step.Phase); hasSelector && !kind.ByAgent {
			r.Warnf(c.Origin("nodes"), "nodes."+step.Node, "is not yet the hostname in stage %s, so a step with `node: %s` "+
				"may never run; select the machine with `if`, for example by its MAC address", step.Phase, step.Node)
		}
	}
}

// MasterTaints returns the taints that the configuration gives masters.
func (c *Config) MasterTaints() []flags.Taint { return flags.ManagedTaints(c.k3sFlags(true)) }

package config

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/stagespec"
	"github.com/muster-edge/muster/config/template"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/k3s/flags"
)

// SummaryLine is one line of a configuration's summary.
type SummaryLine struct{ What, Text string }

// Summary describes the machine that the configuration would produce. It exposes problems in valid files, such as
// having no user who can log in. It contains no secrets.
func (c *Config) Summary() []SummaryLine {
	all := []SummaryLine{
		{"login", describeLogins(c.Stages().Logins())},
		{"name", c.describeHostname()},
		{"addresses", c.describeAddresses()},
		{"site", c.describeSite()},
		{"Kubernetes", c.describeKubernetes()},
		{"disk", c.describeDisk()},
	}
	if c.P2P.NetworkToken != "" {
		all = slices.Insert(all, 4, SummaryLine{"joining", joinDescriptions[c.P2P.Join]})
	}
	if c.ConfigURL != "" {
		all = append(all, SummaryLine{"unchecked", "the remote configuration at config_url"})
	}
	for i := range all { // they contain text from the configuration
		all[i].Text = sanitize.Line(all[i].Text)
	}
	return all
}

// joinDescriptions says what a leaked token gives an attacker under each value of p2p.join.
var joinDescriptions = map[string]string{
	"lan":      "anyone with the token and access to the LAN can add a machine, which may become a master (p2p.join)",
	"approval": "after the site's first hour, new machines wait for `muster node approve`",
	"open":     "anyone with the token can add a machine from anywhere, which may become a master (p2p.join)",
}

// describeDisk describes whether a new machine encrypts its disk, and if not, why.
func (c *Config) describeDisk() string {
	switch {
	case !c.EncryptsDisk() && c.DataDisk.Path != "":
		return "not encrypted; an empty second disk is formatted once, and mounted on " + c.DataDisk.Path
	case !c.EncryptsDisk():
		return "not encrypted: install.encrypted_partitions is not set"
	case len(recoveryRecipients(c.Stages())) == 0:
		return "unusable: nobody could decrypt the recovery key"
	case c.DataDisk.Path != "":
		return "data and configuration are encrypted on first boot; an empty second disk is encrypted too, " +
			"and mounted on " + c.DataDisk.Path
	}
	return "data and configuration are encrypted on first boot"
}

func describeLogins(users []stagespec.Login) string {
	var all []string
	root := false
	for _, p := range users {
		root = root || p.Admin
		var by []string
		if len(p.Keys) > 0 {
			by = append(by, "SSH key")
		}
		if p.SSHPassword {
			by = append(by, "password")
		} else if p.Password {
			by = append(by, "password (console only)")
		}
		text := p.Name + " with " + strings.Join(by, " or ")
		if p.NotCreated {
			text += ", if the image has this user"
		} else if p.Shell != "" && !slices.Contains([]string{"sh", "bash"}, path.Base(p.Shell)) {
			text += ", if the image has " + p.Shell
		}
		if p.Admin && p.Name != "root" {
			text += ", has sudo"
		}
		all = append(all, text)
	}
	if len(all) > 0 && !root {
		all = append(all, "no user has root access (add one to the admin group)")
	}
	return cmp.Or(strings.Join(all, "; "), "none: no user has a password or a usable SSH key")
}

// describeAddresses lists the network configuration files that steps write.
func (c *Config) describeAddresses() string {
	var names []string
	for _, step := range c.Stages().AutomaticSteps() {
		for _, file := range step.Files {
			switch path.Dir(file.Path) + "/*" + path.Ext(file.Path) {
			case "/etc/systemd/network/*.network":
				if ownedByRoot := file.OwnerString == "" && file.Owner+file.Group == 0; ownedByRoot && file.Permissions&0o004 == 0 {
					file.Path += " (ignored: systemd-networkd cannot read it; set permissions: 0644)" // systemd#13516
				}
				names = append(names, file.Path)
			case "/etc/NetworkManager/system-connections/*.nmconnection", "/etc/netplan/*.yaml":
				names = append(names, file.Path+" (ignored by Muster's image)")
			}
		}
	}
	slices.Sort(names)
	return cmp.Or(strings.Join(slices.Compact(names), ", "), "DHCP")
}

func (c *Config) describeHostname() string {
	name := c.Stages().Hostname()
	if written := c.root.Get("hostname"); written != nil { // the agent's host name overrides that of steps
		name = written.Text
	}
	switch {
	case len(c.Nodes) > 0:
		return "from the table of nodes, if a row selects the machine"
	case template.IsTemplate(name):
		return name + " (rendered on each machine)"
	case name != "":
		return strings.ToLower(name) + " (fixed, so use this file for one machine only)"
	}
	return "the system's hostname if set, otherwise muster-1, muster-2 and so on"
}

func (c *Config) describeSite() string {
	p := c.P2P
	switch {
	case c.IsStandalone():
		return "none: p2p.network_token is not set, so the machine is a standalone cluster"
	case p.NetworkToken == "":
		return "none: p2p.network_token is not set"
	case p.JoinOnly:
		return "joins an existing site and never bootstraps one"
	}
	masters := "1 master"
	if n := p.Masters(); n > 1 {
		masters = fmt.Sprintf("%d masters", n)
	}
	founded := "on its own"
	if n := max(p.MinimumNodes, p.Masters()); n > 1 {
		founded = fmt.Sprintf("once %d machines are online", n)
	}
	text := fmt.Sprintf("joins the site with this token, or bootstraps it %s; %s in total", founded, masters)
	if p.Role != "" {
		text += "; this node is a " + p.Role
	}
	return text
}

func (c *Config) describeKubernetes() string {
	if !c.K3s.Enabled {
		return "disabled (k3s.enabled)"
	}
	text := "K3s"
	for _, of := range []struct {
		nodes string
		args  Args
	}{{"masters", c.K3s.Args}, {"workers", c.K3sAgent.Args}} {
		words, _ := flags.SplitArgs(of.args) // already validated
		parsedFlags, _ := flags.Parse(words)
		var names []string // values may be secret
		for _, flag := range parsedFlags {
			if name := tree.SafeKey(flags.WithDashes(flag.Name)); !slices.Contains(names, name) {
				names = append(names, name)
			}
		}
		if len(names) > 0 {
			text += "; " + of.nodes + " use " + strings.Join(names, ", ")
		}
	}
	if c.KubeVIP.EIP.IsValid() {
		text += "; API server VIP " + c.KubeVIP.EIP.String()
	}
	if c.P2P.NetworkToken != "" && !c.UsesMesh() {
		text += "; runs on the LAN, so nodes need stable addresses"
	}
	return text
}

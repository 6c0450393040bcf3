// Package screen shows a machine's state above its login prompts, for someone who reads it over the phone.
//
// [Service] is a process of its own, so that it also reports an agent that has crashed, hangs or does not run at all. It
// writes an issue(5) file, and agetty draws it.
//
// Anyone can read the screen. It therefore shows fixed sentences, names and reason codes, and no message that could quote
// an error, a configuration or the output of a command.
package screen

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

// State is what the screen shows.
type State struct {
	Identity
	Network Network
	Relay   api.RelayState // empty if it is unknown
	// Agent is nil if the agent does not respond, and Absence then says why.
	Agent   *api.Status
	Absence Absence
	// IsBooting is set in the first minutes, in which missing results are normal.
	IsBooting bool
}

// Identity identifies a machine to its support team. Any field can be empty.
type Identity struct{ Site, Name, Serial, Version string }

// Absence is the reason why no agent responds.
type Absence int

// The reasons.
const (
	AgentSilent Absence = iota // it hangs, was stopped or has not started yet
	AgentFailed
	DataMissing
	DiskLocked
	InRecovery
)

const (
	// width omits the last of 80 columns, where some consoles wrap.
	width      = 79
	labelWidth = 11
	valueWidth = width - labelWidth
)

// colour is an SGR sequence of console_codes(4). It only repeats what the words say.
type colour string

const (
	plain  colour = "\x1b[0m"
	green  colour = "\x1b[1;32m"
	yellow colour = "\x1b[1;33m"
	red    colour = "\x1b[1;31m"
)

type cell struct {
	colour colour
	text   string
}

// Render returns the text for a terminal or an issue file. It has at most 18 lines, which leaves 7 of 25 for /etc/issue,
// the time and the prompt.
func (s State) Render() string {
	var b strings.Builder
	row := func(label string, c cell) {
		if c.text != "" {
			fmt.Fprintf(&b, "%-*s%s%s%s\n", labelWidth, label, c.colour, printable(c.text), plain)
		}
	}
	d := s.diagnose()
	row("State", d.state)
	row("Problem", cell{text: d.problem})
	row("Affects", cell{text: d.node})
	row("Next step", cell{text: d.nextStep})
	row("Code", cell{text: d.code})
	b.WriteByte('\n')
	row("Site", cell{text: cmp.Or(s.Site, "unknown")})
	row("Name", cell{text: cmp.Or(s.Name, "unknown")})
	row("Serial", cell{text: cmp.Or(s.Serial, "none")})
	if s.Agent != nil { // `muster login` and `muster node approve` show it too
		row("ID", cell{text: s.Agent.ID})
	}
	row("Version", cell{text: cmp.Or(s.Version, "unknown")})
	if s.Network.IsStarted {
		row("Link", s.Network.linkCell())
		row("Address", s.Network.addressCell())
		row("Gateway", s.Network.gatewayCell())
		row("DNS", resultCells[s.Network.DNS])
		row("Relay", s.relayCell())
	} else {
		row("Network", cell{text: "not started"})
	}
	if s.Agent != nil {
		missing, _ := s.Agent.Conditions.Find(condition.DriverMissing) // its message has only PCI IDs
		row("Hardware", cell{yellow, missing.Message})
	}
	b.WriteByte('\n')
	return b.String()
}

// printable fits text on one line. It keeps only ASCII that means nothing to a terminal or to agetty, for which a
// backslash starts an escape.
func printable(text string) string {
	text = strings.Map(func(r rune) rune {
		if r < ' ' || r > '~' || r == '\\' {
			return '?'
		}
		return r
	}, text)
	if len(text) > valueWidth {
		return text[:valueWidth-len("...")] + "..."
	}
	return text
}

var resultCells = map[Result]cell{Untested: {text: "not tested"}, Works: {green, "OK"}, Fails: {red, "FAILED"}}

func (n Network) linkCell() cell {
	var up, down []string
	for _, l := range n.Links {
		if l.HasCarrier {
			up = append(up, l.Name)
		} else {
			down = append(down, l.Name)
		}
	}
	connected, unplugged := strings.Join(up, ", "), strings.Join(down, ", ")
	switch {
	case len(n.Links) == 0:
		return cell{red, "FAILED (no network interface)"}
	case len(up) == 0:
		return cell{red, "FAILED (" + unplugged + " not connected)"}
	case len(down) == 0:
		return cell{green, "OK (" + connected + ")"}
	}
	return cell{green, "OK (" + connected + "; " + unplugged + " not connected)"}
}

func (n Network) addressCell() cell {
	if !n.Address.IsValid() {
		return cell{red, "none"}
	}
	return cell{text: n.Address.String()}
}

func (n Network) gatewayCell() cell {
	if !n.HasDefaultRoute {
		return cell{text: "none"}
	}
	c := resultCells[n.Gateway]
	if n.GatewayAddress.IsValid() {
		c.text += " (" + n.GatewayAddress.String() + ")"
	}
	return c
}

func (s State) relayCell() cell {
	switch {
	case s.Relay == api.RelayNone:
		return cell{text: "not configured"}
	case s.Relay == api.RelayUnreachable, s.Relay != "" && !s.Network.Address.IsValid(): // a connection times out later
		return resultCells[Fails]
	case s.Relay == api.RelayConnected:
		return resultCells[Works]
	case s.Relay == api.RelayStandby:
		return cell{text: "used only by the masters"}
	case s.Relay == api.RelayConnecting:
		return cell{yellow, "connecting"}
	}
	return resultCells[Untested]
}

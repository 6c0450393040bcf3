package condition

import (
	"regexp"
	"slices"
	"strings"
)

// Reader says where the user who reads a remedy is. The zero value changes no remedy.
type Reader struct {
	// Site is the value of --site, for a user on another machine.
	Site string
	// Node is the hostname of the node that the user is logged in to, if Site is empty.
	Node string
}

// scope says where a command runs.
type scope int

const (
	scopeAnywhere scope = iota // it needs no target, or is no command
	scopeSite                  // through the API of any master
	scopeNode                  // on the node that --node names
	scopeShell                 // as root on one node
	scopeSurvivor              // on a node that only the user can choose
)

// scopes lists commands by their first words. The first match counts. A test in cli compares it with the commands' flags.
var scopes = []struct {
	scope    scope
	commands []string
}{
	// `muster site merge` discards the site that it runs in, which need not be the reader's.
	{scopeAnywhere, []string{
		"muster fleet", "muster image", "muster os install", "muster os unquarantine", "muster relay", "muster site merge",
	}},
	{scopeSite, []string{"muster logs events"}}, // the masters record what happens to other nodes
	{scopeSurvivor, []string{"muster site recover"}},
	{scopeShell, []string{
		"muster deploy join", "muster site abandon", "muster os upgrade",
		"date", "dmesg", "journalctl", "ss", "sysctl", "systemctl",
	}},
	{scopeNode, []string{
		"muster logs", "muster node reboot", "muster os reset", "muster os rollback", "muster os status",
		"muster snapshot restore", "muster ssh", "muster why",
	}},
	{scopeSite, []string{"muster"}},
}

func scopeOf(command string) scope {
	startsWith := func(words string) bool { return strings.HasPrefix(command+" ", words+" ") }
	for _, s := range scopes {
		if slices.ContainsFunc(s.commands, startsWith) {
			return s.scope
		}
	}
	return scopeAnywhere
}

// unknownNode stands for a node that the user must choose.
const unknownNode = "NODE"

// The forms in which a remedy says where to run a command; see [Definition.Remedy].
var (
	quotedCommand = regexp.MustCompile("`[^`]+`")
	placeClause   = regexp.MustCompile("^(?: (?:and|or) `[^`]+`)? (there|on .*)")
	onSubject     = regexp.MustCompile(`^on (?:it\b[^-]|that node|this node|the node\.)`)
	onAnyMaster   = regexp.MustCompile(`^ on a master(?:[.,]| to )`)
	onDescribed   = regexp.MustCompile(`^there|^on (?:a|another|any|both|each|one|the) `)
	shellSafeName = regexp.MustCompile(`^\w[\w.-]*$`)
)

// Remedy returns the remedy of a condition about the node subject, with commands that work for the reader.
func (r Reader) Remedy(remedy, subject string) string {
	var b strings.Builder
	end := 0
	for _, at := range quotedCommand.FindAllStringIndex(remedy, -1) {
		b.WriteString(remedy[end:at[0]])
		end = at[1]
		command := remedy[at[0]+1 : end-1]
		place := ""
		if match := placeClause.FindStringSubmatch(remedy[end:]); match != nil {
			place = match[1]
		}
		if r.Site != "" {
			b.WriteString("`" + r.remoteCommand(command, place, subject) + "`")
			if scopeOf(command) == scopeSite && onAnyMaster.MatchString(remedy[end:]) {
				end += len(" on a master") // --site finds one
			}
			continue
		}
		b.WriteString("`" + command + "`")
		if place == "" && r.isOnWrongNode(command, subject) {
			b.WriteString(" on " + subject)
		}
	}
	return b.String() + remedy[end:]
}

func (r Reader) isOnWrongNode(command, subject string) bool {
	isElsewhere := r.Node != "" && r.Node != subject
	return isElsewhere && slices.Contains([]scope{scopeNode, scopeShell}, scopeOf(command))
}

func (r Reader) remoteCommand(command, place, subject string) string {
	site := "muster --site " + r.Site
	args := strings.TrimPrefix(command, "muster")
	switch scopeOf(command) {
	case scopeSite:
		if place == "" || strings.HasPrefix(place, "on a master") {
			return site + args
		}
		fallthrough
	case scopeNode:
		return site + " --node " + nodeAt(place, subject) + args
	case scopeSurvivor:
		return site + " --node " + nodeAt(place, unknownNode) + args
	case scopeShell:
		return site + " --node " + nodeAt(place, subject) + " ssh -t sudo " + command
	default:
		return command
	}
}

// nodeAt returns the node that a place clause names.
func nodeAt(place, subject string) string {
	var node string
	switch {
	case place == "" || onSubject.MatchString(place):
		node = subject
	case !onDescribed.MatchString(place):
		node, _, _ = strings.Cut(strings.TrimPrefix(place, "on "), " ")
		node = strings.TrimRight(node, ".,")
	}
	if !shellSafeName.MatchString(node) { // a node chooses its own name, and the user pastes the command
		return unknownNode
	}
	return node
}

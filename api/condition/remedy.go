package condition

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
)

// Remedy is the next step for the user.
type Remedy struct {
	// Text is full sentences. It contains each of Commands, in backticks.
	Text     string    `json:"remedy,omitempty"`
	Commands []Command `json:"commands,omitempty"`
}

// Command is a command line, and where to run it.
type Command struct {
	Line string `json:"line"`
	On   Place  `json:"on"`
	// Node is a hostname, for OnNode and InShell. It is empty for the node that the condition is about.
	Node string `json:"node,omitempty"`
	// TextSaysWhere means that the remedy's text needs no addition for a user on another node.
	TextSaysWhere bool `json:"text_says_where,omitempty"`
}

// Place says where a command runs.
type Place string

// The places of commands.
const (
	Anywhere Place = "anywhere" // it takes no --site, or must not be directed at the reader's site
	OnSite   Place = "site"     // through the site's API
	OnMaster Place = "master"   // like OnSite, but a user without --site is told to run it on a master
	OnNode   Place = "node"     // through the API of one node
	InShell  Place = "shell"    // as root on one node
)

// Values of [Command.Node].
const (
	subjectNode = ""
	chosenNode  = "NODE" // the user must choose it
)

// Run returns a command that runs in this place. Write the line as root would on a node.
func (p Place) Run(line string) Command { return Command{Line: line, On: p} }

// at returns the command for the node that the remedy's text names or describes.
func (c Command) at(node string) Command {
	c.Node = node
	c.TextSaysWhere = true
	return c
}

// String returns the command as it appears in a remedy's text.
func (c Command) String() string {
	if c.On == OnMaster {
		return "`" + c.Line + "` on a master"
	}
	return "`" + c.Line + "`"
}

// Advise returns a remedy. Each "%s" in text stands for the next command.
func Advise(text string, commands ...Command) Remedy {
	for _, c := range commands {
		text = strings.Replace(text, "%s", c.String(), 1)
	}
	return Remedy{text, commands}
}

var destructiveCommand = regexp.MustCompile(
	`^muster (os (reset|install|data-disk \S+ --wipe)|node (remove|revoke)|site (recover|merge)|snapshot restore)\b`)

func (c Command) canDestroyData() bool {
	return destructiveCommand.MatchString(targetFlags.ReplaceAllString(c.Line, "")) && !strings.HasSuffix(c.Line, "--cancel")
}

// CanDestroyData reports whether one of the commands can.
func (r Remedy) CanDestroyData() bool { return slices.ContainsFunc(r.Commands, Command.canDestroyData) }

var (
	targetFlags  = regexp.MustCompile(` --(site|node) \S+`)
	shellWord    = regexp.MustCompile(`^[\w/][\w/.:@=+,-]*$`)
	quotableText = regexp.MustCompile(`^[\w/.:@=+, -]+$`)
)

// expandLine expands a command that the user will paste. The arguments may come from a peer, so one that a shell would
// interpret, or that is a flag, is replaced by its name in capitals. Quoting it would not survive ssh.
func (c Condition) expandLine(line string, names Names) string {
	return placeholder.ReplaceAllStringFunc(line, func(name string) string {
		safe := shellWord
		if strings.Contains(line, "'"+name+"'") {
			safe = quotableText
		}
		if value := c.expand(name, names); safe.MatchString(value) {
			return value
		}
		return strings.ToUpper(strings.Trim(name, "{@}"))
	})
}

func (c Condition) expandRemedy(template Remedy, names Names) Remedy {
	remedy := Remedy{Text: template.Text}
	for _, command := range template.Commands {
		written := command.String()
		command.Line = c.expandLine(command.Line, names)
		remedy.Text = strings.Replace(remedy.Text, written, command.String(), 1)
		if command.Node != subjectNode {
			first, _, _ := strings.Cut(c.expand(command.Node, names), listSeparator)
			command.Node = cmp.Or(first, chosenNode)
		}
		remedy.Commands = append(remedy.Commands, command)
	}
	remedy.Text = c.expand(remedy.Text, names)
	return remedy
}

// Reader says where the user who reads a remedy is. The zero value changes no remedy.
type Reader struct {
	// Site is the value of --site, for a user on another machine.
	Site string
	// Node is the hostname of the node that the user is logged in to, if Site is empty.
	Node string
}

// Remedy returns the remedy of a condition about the node subject, with commands that work for the reader.
func (r Reader) Remedy(remedy Remedy, subject string) Remedy {
	var commands []Command
	var replacements []string
	isElsewhere := r.Node != "" && r.Node != subject
	for _, c := range remedy.Commands {
		written := c.String()
		needsNode := c.On == OnNode || c.On == InShell
		if r.Site != "" {
			c = Anywhere.Run(c.remoteLine(r.Site, subject))
			replacements = append(replacements, written, c.String())
		} else if isElsewhere && needsNode && !c.TextSaysWhere {
			replacements = append(replacements, written, written+" on "+subject)
		}
		commands = append(commands, c)
	}
	return Remedy{strings.NewReplacer(replacements...).Replace(remedy.Text), commands}
}

var shellSafeName = regexp.MustCompile(`^\w[\w.-]{0,252}$`)

func (c Command) remoteLine(site, subject string) string {
	node := cmp.Or(c.Node, subject)
	if !shellSafeName.MatchString(node) { // a node chooses its own name, and the user pastes the command
		node = chosenNode
	}
	args := strings.TrimPrefix(c.Line, "muster")
	switch c.On {
	case OnSite, OnMaster:
		return "muster --site " + site + args
	case OnNode:
		return "muster --site " + site + " --node " + node + args
	case InShell:
		return "muster --site " + site + " --node " + node + " ssh -t sudo " + c.Line
	default:
		return c.Line
	}
}

package stagespec

import (
	"regexp"
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/tree"
)

var (
	// absentFilePattern matches a shell condition that a file does not exist.
	absentFilePattern = regexp.MustCompile(`!\s*(?:\[+ |test )?\s*-[defs]\s+["']?(/[\w./-]+)`)
	// writtenFilePattern matches the target of a redirection, and of the usual commands that write a file.
	writtenFilePattern = regexp.MustCompile(`(?m)(?:>\s*|\btee (?:-a )?)["']?(/[\w./-]+)|` +
		`\b(?:cp|mv|ln|install|sed -i)\b[^\n;&|]* ["']?(/[\w./-]+)["']?\s*(?:$|[;&|])`)
)

// volatileFields are the fields of a step whose effect ends with the boot.
var volatileFields = []string{"environment", "hostname", "modules", "sysctl", "systemctl", "timesyncd", "users"}

// checkOneTimeStep warns about a step that a persistent marker file limits to the first boot, if its effect lasts only
// for that boot. Kairos keeps more of /etc, so its users write such steps.
func (l linter) checkOneTimeStep(keyPath string, step *tree.Node) {
	var script string
	var written, markers []string
	for _, command := range entriesOf(step.Get("commands")) {
		script += command.Text + "\n"
	}
	for _, file := range slices.Concat(entriesOf(step.Get("files")), entriesOf(step.Get("downloads"))) {
		if name := file.Get("path"); name != nil {
			written = append(written, name.Text)
		}
	}
	for _, match := range writtenFilePattern.FindAllStringSubmatch(script, -1) {
		written = append(written, match[1]+match[2])
	}
	for _, name := range entriesOf(step.Get("if_files").Get("none")) {
		markers = append(markers, name.Text)
	}
	if condition := step.Get("if"); condition != nil {
		for _, match := range absentFilePattern.FindAllStringSubmatch(condition.Text, -1) {
			markers = append(markers, match[1])
		}
	}
	runsOnce := slices.ContainsFunc(markers, func(name string) bool {
		isCreated := strings.Contains(script, name) || slices.Contains(written, name)
		return isCreated && isWithinAny(name, l.persistent)
	})
	lost := slices.Concat(
		slices.DeleteFunc(written, func(name string) bool {
			return !isWithinAny(name, []string{"/etc", "/srv", "/var"}) || isWithinAny(name, l.persistent)
		}),
		slices.DeleteFunc(slices.Clone(volatileFields), func(name string) bool { return step.Get(name) == nil }),
	)
	if runsOnce && len(lost) > 0 {
		l.Warnf(step.Origin, keyPath, "runs only once, but a reboot resets %s; move that part to a step without the "+
			"condition", lost[0])
	}
}

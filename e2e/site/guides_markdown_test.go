package site

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A guideStep is a file to write or a command to run, taken from a code block of a guide:
//
//   - A yaml block whose first line is "# PATH" is a file.
//   - An sh block is one command.
//   - In a console block, "$ " starts a command, "/ # " starts a line of input for an interactive shell, and other lines
//     are output. What follows "[y/N] " in the output is input too.
//
// A comment such as <!-- test: as anna, fails --> on the line before a block sets options: "skip" omits the block,
// "as anna" selects the second laptop, and "fails" means that the block's last command must fail. In the tutorial and
// the incident guides, "until it succeeds" repeats the block's first command, and so does "until TEXT" while its output
// lacks TEXT.
type guideStep struct {
	heading       string // of the enclosing section
	asAnna, fails bool
	repeats       bool
	until         string

	path, content          string
	command, input, output string
}

var (
	guideBlock    = regexp.MustCompile("(?ms)^#+ ([^\n]+)$|^(?:<!-- test: ([^\n]+) -->\n)?```([a-z]+)\n(.*?)^```$")
	guideFileName = regexp.MustCompile(`^# (\S+\.yaml)\n`)
)

// readPage returns the steps of a page in docs, except those with the option "skip".
func readPage(t testing.TB, page string) (steps []guideStep) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("..", "..", "docs", page+".md"))
	require.NoError(t, err)
	var heading string
	for _, match := range guideBlock.FindAllStringSubmatch(string(text), -1) {
		if match[1] != "" {
			heading = match[1]
			continue
		}
		options, language, body := strings.Split(match[2], ", "), match[3], match[4]
		step := guideStep{heading: heading, asAnna: slices.Contains(options, "as anna")}
		file := guideFileName.FindStringSubmatch(body)
		first := len(steps)
		switch {
		case slices.Contains(options, "skip"):
		case language == "yaml" && file != nil:
			step.path, step.content = file[1], body
			steps = append(steps, step)
		case language == "sh":
			step.command = body
			steps = append(steps, step)
		case language == "console":
			steps = append(steps, splitTranscript(step, body)...)
		}
		if slices.Contains(options, "fails") {
			steps[len(steps)-1].fails = true
		}
		if text, ok := strings.CutPrefix(match[2], "until "); ok {
			steps[first].repeats, steps[first].until = true, strings.TrimPrefix(text, "it succeeds")
		}
	}
	require.NotEmpty(t, steps)
	return steps
}

// splitTranscript returns a copy of template for each command of a console block.
func splitTranscript(template guideStep, transcript string) (steps []guideStep) {
	for line := range strings.Lines(transcript) {
		if command, ok := strings.CutPrefix(line, "$ "); ok {
			template.command = command
			steps = append(steps, template)
			continue
		}
		last := &steps[len(steps)-1]
		if input, ok := strings.CutPrefix(line, "/ # "); ok {
			last.input += input
			continue
		}
		_, answer, _ := strings.Cut(line, "[y/N] ")
		last.input, last.output = last.input+answer, last.output+line
	}
	return steps
}

var plainWord = regexp.MustCompile(`^[A-Za-z]+$`)

// missingWords returns the words of the guide's output that actual lacks. It ignores words with digits or inner
// punctuation, because names, times and digests differ between runs.
func (s guideStep) missingWords(actual string) (missing []string) {
	for word := range strings.FieldsSeq(s.output) {
		if word = strings.Trim(word, `.,:;"()`+"`"); plainWord.MatchString(word) && !strings.Contains(actual, word) {
			missing = append(missing, word)
		}
	}
	return missing
}

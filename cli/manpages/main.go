// Command manpages writes a man page for every muster command into a directory: manpages DIR.
//
// The pages are dated by SOURCE_DATE_EPOCH if it is set, so that packages are reproducible.
package main

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"

	"github.com/muster-edge/muster/cli"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "manpages:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) != 1 {
		return errors.New("usage: manpages DIR")
	}
	if err := os.MkdirAll(args[0], 0o755); err != nil {
		return err
	}
	root := cli.NewRootCommand()
	root.DisableAutoGenTag = true
	preserveIndentation(root)
	return doc.GenManTree(root, &doc.GenManHeader{Section: "1", Source: "Muster", Manual: "Muster Manual"}, args[0])
}

// preserveIndentation turns the indented lines of help texts into code blocks. cobra reads the texts as Markdown, which
// would otherwise join those lines.
func preserveIndentation(c *cobra.Command) {
	var lines []string
	inBlock := false
	for line := range strings.SplitSeq(c.Long, "\n") {
		if indented := strings.HasPrefix(line, "  "); indented != inBlock {
			lines, inBlock = append(lines, ""), indented
		}
		if inBlock {
			line = "  " + line
		}
		lines = append(lines, line)
	}
	c.Long = strings.Join(lines, "\n")
	for _, sub := range c.Commands() {
		preserveIndentation(sub)
	}
}

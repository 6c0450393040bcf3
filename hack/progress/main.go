// Command progress shows the progress and estimated remaining time of long Go builds. It rewrites one line on a
// terminal, and otherwise logs a line every 30 seconds.
//
//	{ go list -deps -f '{{if .Stale}}+ {{.ImportPath}} {{.Dir}}{{end}}' PACKAGE; go build -v PACKAGE; } 2>&1 | progress NAME
//
// `go list` prints the packages that are not in the build cache, and `go build -v` prints each again when it starts
// compiling it. Both need the same flags. Several lists may be followed by several builds. Other lines, such as errors,
// are passed through.
package main

import (
	"bufio"
	"fmt"
	"os"
	"strings"
	"time"
)

const (
	redrawInterval = time.Second
	logInterval    = 30 * time.Second
)

func main() {
	name := strings.Join(os.Args[1:], " ")
	info, err := os.Stderr.Stat()
	terminal := err == nil && info.Mode()&os.ModeCharDevice != 0
	lines := make(chan string)
	go func() {
		defer close(lines)
		for in := bufio.NewReader(os.Stdin); ; {
			line, err := in.ReadString('\n')
			if line != "" {
				lines <- strings.TrimSuffix(line, "\n")
			}
			if err != nil { // EOF: all writers have exited
				return
			}
		}
	}()

	b := newBuild()
	tick := time.NewTicker(redrawInterval)
	defer tick.Stop()
	clear := ""
	if terminal {
		clear = "\r\x1b[K"
	}
	for lastLogged := (time.Time{}); ; {
		select {
		case line, more := <-lines:
			if !more {
				fmt.Fprint(os.Stderr, clear)
				return
			}
			if !b.parseLine(line, time.Now()) {
				fmt.Fprintln(os.Stderr, clear+line)
			}
		case now := <-tick.C:
			if terminal {
				fmt.Fprintf(os.Stderr, "%s%s: %s", clear, name, b.status(now))
			} else if now.Sub(lastLogged) >= logInterval {
				fmt.Fprintf(os.Stderr, "%s: %s\n", name, b.status(now))
				lastLogged = now
			}
		}
	}
}

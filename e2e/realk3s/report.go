package main

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"time"
)

// environment is what the tests ran on.
type environment struct {
	muster, k3s, kernel, arch string
	resources                 string
	cgroupVersion             int
	archives                  []string // of images, next to the K3s binary
	selection                 string   // RUN
}

func describeEnvironment(muster, k3s string) (env environment, err error) {
	env.arch, env.cgroupVersion = runtime.GOARCH, 1
	if _, err := os.Stat("/sys/fs/cgroup/cgroup.controllers"); err == nil {
		env.cgroupVersion = 2
	}
	if env.resources, err = describeResources(); err != nil {
		return env, err
	}
	if env.muster, err = output(muster, "version"); err != nil {
		return env, err
	}
	if env.kernel, err = output("uname", "-r"); err != nil {
		return env, err
	}
	if env.k3s, err = output(k3s, "--version"); err != nil {
		return env, err
	}
	env.k3s, _, _ = strings.Cut(env.k3s, "\n")
	if k3s, err = filepath.EvalSymlinks(k3s); err != nil {
		return env, err
	}
	env.archives, err = fs.Glob(os.DirFS(filepath.Dir(k3s)), "k3s-airgap-images*")
	return env, err
}

func (e environment) isFake() bool { return strings.Contains(e.k3s, "(k3slab)") }

func (e environment) markdown() string {
	k3s := e.k3s
	images := cmp.Or(strings.Join(e.archives, ", "), "**none: every check that needs a pod fails** (see docs/explanation/k3s.md)")
	if e.isFake() {
		k3s, images = k3s+": **the fake K3s, not a K3s release**", "built into the fake"
	}
	selection := "all"
	if e.selection != "" {
		selection = "only " + code("RUN="+e.selection)
	}
	return "| Environment | |\n|---|---|\n" + row("Muster", e.muster) + row("K3s", k3s) + row("Images", images) +
		row("Kernel", e.kernel) + row("Architecture", e.arch) + row("cgroup", fmt.Sprint("v", e.cgroupVersion)) +
		row("Host", e.resources) + row("Tests", selection)
}

// maxFailure is the number of characters of a failure that the table shows.
const maxFailure = 240

func resultTable(results []result) string {
	var table strings.Builder
	table.WriteString("| Check | Result | Duration | Failure |\n|---|---|---|---|\n")
	count := map[outcome]int{}
	for _, r := range results {
		count[r.outcome]++
		name := r.name
		if _, subtest, ok := strings.Cut(name, "/"); ok {
			name = "↳ " + subtest
		}
		failure := []rune(redact(r.failure))
		if len(failure) > maxFailure {
			failure = append(failure[:maxFailure], '…')
		}
		table.WriteString(row(name, string(r.outcome), r.duration.Round(time.Second).String(), code(string(failure))))
	}
	fmt.Fprintf(&table, "\n%d passed, %d failed, %d not run, %d known gaps of the fake K3s.\n",
		count[passed], count[failed], count[notRun], count[knownGap])
	return table.String()
}

// maxDetailLines covers the log tails and the `muster why` of four nodes, with which a failed scenario's output ends.
const maxDetailLines = 400

// failureDetails returns the end of each failed test's output.
func failureDetails(results []result) string {
	var details strings.Builder
	for _, r := range results {
		if r.output != "" {
			text := strings.ReplaceAll(tail(redact(r.output), maxDetailLines), "```", "'''")
			fmt.Fprintf(&details, "\n### %s\n\n```text\n%s\n```\n", r.name, text)
		}
	}
	return details.String()
}

// tail returns the last lines of a text.
func tail(text string, count int) string {
	lines := strings.Split(strings.TrimSpace(text), "\n")
	return strings.Join(lines[max(0, len(lines)-count):], "\n")
}

func row(cells ...string) string {
	line := "|"
	for _, cell := range cells {
		line += " " + strings.NewReplacer("|", `\|`, "\n", " ").Replace(cell) + " |"
	}
	return line + "\n"
}

func code(text string) string {
	if text == "" {
		return ""
	}
	return "`" + strings.ReplaceAll(text, "`", "'") + "`"
}

// secret matches, in this order: Muster's tokens and keys, K3s's secure tokens, bootstrap tokens, credentials in a URL,
// PEM blocks, and values of secret options. The tests generate their own secrets, but a report is meant to be published.
var secret = regexp.MustCompile(`(?i)(?:muster[a-z-]*|witness)1-\S+|K10[0-9a-f]{64}\S*|` +
	`\b[a-z0-9]{6}\.[a-z0-9]{16}\b|[^\s/@]+:[^\s/@]+@|(?s:-----BEGIN.*?(?:-----END[^-]*-----|$))|` +
	`(?:token|password)"?[=:] ?"?[^\s"]{12,}`)

// longWord matches words that may be keys in hex, base32 or base64. A match is not treated as a key if it has no digit
// or is the path of a system file or the name of a test.
var longWord = regexp.MustCompile(`[\w+/=-]{32,}`)

func redact(text string) string {
	const redacted = "[redacted]"
	return longWord.ReplaceAllStringFunc(secret.ReplaceAllString(text, redacted), func(word string) string {
		isName := strings.HasPrefix(word, "/var/") || strings.HasPrefix(word, "/etc/") || strings.HasPrefix(word, "Test")
		if isName || !strings.ContainsAny(word, "0123456789") {
			return word
		}
		return redacted
	})
}

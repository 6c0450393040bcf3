// Package flags parses K3s's options: command-line flags, the configuration file and its drop-ins, and the environment.
//
// Precedence follows K3s: the command line, then the configuration file (which K3s rewrites into arguments), then the
// environment. A repeatable flag on the command line appends to the file's list (pkg/configfilearg/parser.go, Parse),
// although K3s documents it as replacing the list.
package flags

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// Options is a parsed command line.
type Options struct {
	known  map[string]known
	values map[string][]string
	warn   func(string)
}

// UsageError is an error for which K3s prints its help.
type UsageError string

func (e UsageError) Error() string { return string(e) }

func undefined(name string) error { return UsageError("flag provided but not defined: -" + name) }

// Parse reads args, the configuration files, and the environment through getenv. It calls warn for each unknown flag in
// a server's configuration file.
func (c Command) Parse(args []string, getenv func(string) string, warn func(string)) (*Options, error) {
	o := &Options{known: c.flags(), values: map[string][]string{}, warn: warn}
	if err := o.readArgs(args); err != nil || o.Is("help") {
		return o, err
	}
	if err := o.readConfig(c, getenv); err != nil {
		return nil, err
	}
	for _, flag := range o.known {
		if v := getenv(flag.environment); v != "" && len(o.values[flag.name]) == 0 {
			o.values[flag.name] = []string{v}
		}
		if _, err := strconv.ParseBool(o.Get(flag.name, "false")); err != nil && !flag.value {
			return nil, UsageError(fmt.Sprintf("invalid boolean value %q for -%s", o.Get(flag.name, ""), flag.name))
		}
	}
	return o, nil
}

// Get returns the last value of a flag, or fallback when it is absent or empty.
func (o *Options) Get(name, fallback string) string {
	if v := o.values[name]; len(v) > 0 && v[len(v)-1] != "" {
		return v[len(v)-1]
	}
	return fallback
}

// Is reports whether a boolean flag is set.
func (o *Options) Is(name string) bool {
	on, err := strconv.ParseBool(o.Get(name, "false"))
	return err == nil && on
}

// List returns every value of a repeatable flag, commas untouched: a label or a
// component's argument may contain them.
func (o *Options) List(name string) []string {
	var out []string
	for _, v := range o.values[name] {
		if v != "" {
			out = append(out, v)
		}
	}
	return out
}

// Split is List with every value split at its commas, for flags such as
// --node-ip and --tls-san.
func (o *Options) Split(name string) []string {
	var out []string
	for _, v := range o.values[name] {
		for _, part := range strings.Split(v, ",") {
			if part = strings.TrimSpace(part); part != "" {
				out = append(out, part)
			}
		}
	}
	return out
}

// Token returns --token or the content of --token-file, "" when neither is set.
func (o *Options) Token() (string, error) { return o.secret("token") }

// AgentToken is Token for --agent-token.
func (o *Options) AgentToken() (string, error) { return o.secret("agent-token") }

// DataDir is the absolute path of --data-dir.
func (o *Options) DataDir() (string, error) {
	dir, err := filepath.Abs(o.Get("data-dir", "/var/lib/rancher/k3s"))
	if err != nil {
		return "", fmt.Errorf("resolve --data-dir: %w", err)
	}
	return dir, nil
}

func (o *Options) secret(name string) (string, error) {
	if t := o.Get(name, ""); t != "" {
		return t, nil
	}
	path := o.Get(name+"-file", "")
	if path == "" {
		return "", nil
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("read --%s-file: %w", name, err)
	}
	return strings.TrimSpace(string(b)), nil
}

// readArgs parses flags up to the first non-flag argument and ignores the rest, as K3s does.
func (o *Options) readArgs(args []string) error {
	for ; len(args) > 0 && strings.HasPrefix(args[0], "-"); args = args[1:] {
		name, v, given := strings.Cut(strings.TrimLeft(args[0], "-"), "=")
		flag, ok := o.known[name]
		switch {
		case !ok:
			return undefined(name)
		case given:
		case !flag.value:
			v = "true"
		case len(args) == 1:
			return UsageError("flag needs an argument: -" + name)
		default:
			args = args[1:]
			v = args[0]
		}
		o.values[flag.name] = append(o.values[flag.name], v)
	}
	return nil
}

package k3s

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/muster-edge/muster/k3s/flags"
	"github.com/muster-edge/muster/k3s/release"
	"github.com/muster-edge/muster/k3s/skew"
	"github.com/muster-edge/muster/k3s/upstream"
)

// VersionIn returns the version of the K3s binary in a rootfs, or the zero value if there is none.
func VersionIn(ctx context.Context, root string) skew.Version {
	b := release.NewFinder(release.Source{}, "", root, nil, processEnv(os.Environ(), nil))
	path, err := b.Find(ctx)
	if err != nil {
		return skew.Version{}
	}
	version, _ := b.Version(ctx, path) // "" after an error
	return skew.Parse(version)
}

const (
	// argsProbeTimeout limits the K3s process that CheckArgs runs.
	argsProbeTimeout = 10 * time.Second
	// undefinedFlag is a flag that no K3s has.
	undefinedFlag = "muster-end-of-arguments"
)

// probeArguments returns arguments that K3s parses and never runs with. Each flag is one word, so the parser neither
// stops early nor takes the next word as a value. It therefore always reaches undefinedFlag, and fails there at the
// latest. --help alone is not enough, since a later --help=false overrides it.
func probeArguments(role Role, words []string) []string {
	args := []string{string(role), "--help"}
	parsedFlags, _ := flags.Parse(words)
	for _, flag := range parsedFlags {
		if flag.Value == "" && !slices.Contains(flags.Names(string(role)), flag.Name) {
			flag.Value = "true" // possibly a boolean flag of a newer K3s
		}
		args = append(args, "--"+flag.Name+"="+flag.Value)
	}
	return append(args, "--"+undefinedFlag)
}

// CheckArgs returns the error with which the K3s under root rejects these arguments, such as "flag provided but not
// defined: -kublet-arg". It returns nil if there is no K3s. It executes K3s, so it is for a configuration that this
// node is about to use, not for an untrusted file.
func CheckArgs(ctx context.Context, root string, role Role, args []string) error {
	words, err := flags.SplitArgs(args)
	if err != nil || len(words) == 0 {
		return nil
	}
	path, err := release.NewFinder(release.Source{}, "", root, nil, nil).Find(ctx)
	if err != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, argsProbeTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, path, probeArguments(role, words)...)
	cmd.Env = processEnv(os.Environ(), nil)
	output, _ := cmd.Output() // K3s always exits with an error here
	line, _, _ := strings.Cut(string(output), "\n")
	message, rejected := strings.CutPrefix(line, upstream.UsageError)
	if !rejected || strings.Contains(message, undefinedFlag) {
		return nil
	}
	return errors.New(strings.TrimSpace(message))
}

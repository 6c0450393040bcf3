package contract

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strings"

	"github.com/muster-edge/muster/upgrade/rootfs"
)

// cmdlineFile holds the image's kernel arguments.
const cmdlineFile = "usr/lib/muster/cmdline"

const (
	// maxCmdline is the image's share of the 2048 bytes that Linux reads. The rest is for Muster's arguments and
	// extra_cmdline.
	maxCmdline     = 1024
	maxCmdlineFile = 64 << 10 // with comments
)

// argumentPattern matches NAME or NAME=VALUE. It excludes quotes, backslashes and braces, which GRUB or iPXE would
// interpret.
var argumentPattern = regexp.MustCompile(`^\w[\w./-]*(=[\w!$%&()*+,./:;<=>?@\[\]^|~-]*)?$`)

// reservedArguments select the slot, or ensure that a failed boot rolls back.
var reservedArguments = []string{
	"root", "rdinit", "panic", "cos-img/filename",
	"muster.fs", "muster.slot", "muster.image", "muster.reset", "muster.last_resort",
}

// Cmdline returns the kernel arguments of the image at tree, separated by spaces, or "" if it has none. They are safe
// in single quotes in a GRUB script, and in an iPXE script.
func Cmdline(tree string) (string, error) {
	text, err := rootfs.ReadFile(tree, cmdlineFile, maxCmdlineFile)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}
	return parseCmdline(string(text))
}

func parseCmdline(text string) (string, error) {
	var all []string
	for i, line := range strings.Split(text, "\n") {
		line, _, _ = strings.Cut(line, "#")
		for _, argument := range strings.Fields(line) {
			if !argumentPattern.MatchString(argument) {
				return "", fmt.Errorf("line %d: %.60q is not a kernel argument; use NAME or NAME=VALUE, without "+
					"quotes, backslashes or braces", i+1, argument)
			}
			if name, _, _ := strings.Cut(argument, "="); slices.Contains(reservedArguments, name) {
				return "", fmt.Errorf("line %d: %s is reserved for slot selection and rollback; remove it", i+1, name)
			}
			all = append(all, argument)
		}
	}
	cmdline := strings.Join(all, " ")
	if len(cmdline) > maxCmdline {
		return "", fmt.Errorf("has %d bytes of kernel arguments; the limit is %d, so remove some", len(cmdline), maxCmdline)
	}
	return cmdline, nil
}

package boot

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
)

// ErrCommandLine is returned for a kernel command line that names no image to boot.
var ErrCommandLine = errors.New("invalid kernel command line")

// Slot names as the boot loader writes them.
const (
	SlotActive   = "active"
	SlotPassive  = "passive"
	SlotRecovery = "recovery"
	SlotLive     = "live" // the installer, on installation media or in memory
)

// liveFile is the path of a live system's slot file.
const liveFile = "/cOS/live.img"

// CommandLine holds the parsed kernel command line.
type CommandLine struct {
	Label string // of the file system that holds the slot file; empty for a URL
	FS    string // UUID of that file system, if the boot loader knew it; labels may be duplicated
	File  string // the slot file in it, absolute
	URL   string // downloaded into memory; empty if the slot file is on a device
	NIC   NIC    // the network interface for URL
	Slot  string // active, passive, recovery or live
	Image string // image ID; empty if the boot loader passed none
	Reset bool   // persistent state is to be wiped
	Init  string // path of PID 1; empty for the image's default
}

// Parameters returns the parameters in the contents of /proc/cmdline. As in the kernel, the last duplicate wins.
func Parameters(line string) map[string]string {
	values := map[string]string{}
	for _, word := range splitWords(line) {
		if word == "--" {
			break // the rest is for init
		}
		key, value, _ := strings.Cut(word, "=")
		values[key] = value
	}
	return values
}

// ParseCommandLine parses the contents of /proc/cmdline.
func ParseCommandLine(line string) (CommandLine, error) {
	values := Parameters(line)
	_, reset := values["muster.reset"]
	c := CommandLine{
		FS: strings.ToLower(values["muster.fs"]), File: values["cos-img/filename"], Slot: values["muster.slot"],
		Image: values["muster.image"], Reset: reset, Init: values["init"],
	}
	if strings.HasPrefix(values["root"], "http://") {
		return fromNetwork(c, values)
	}
	label, ok := strings.CutPrefix(values["root"], "LABEL=")
	switch {
	case !ok, !isValidLabel(label), strings.ContainsRune(label, 0):
		return CommandLine{}, fmt.Errorf("%w: root=%q must have the form LABEL=NAME", ErrCommandLine, values["root"])
	case c.File == "":
		return CommandLine{}, fmt.Errorf("%w: cos-img/filename= is missing", ErrCommandLine)
	case !isCleanAbs(c.File), c.File == "/", strings.ContainsRune(c.File, 0):
		return CommandLine{}, fmt.Errorf("%w: cos-img/filename=%q is not an absolute path", ErrCommandLine, c.File)
	case c.Init != "" && !path.IsAbs(c.Init):
		return CommandLine{}, fmt.Errorf("%w: init=%q is not an absolute path", ErrCommandLine, c.Init)
	}
	c.Label = label
	if c.Slot == "" {
		c.Slot, _, _ = strings.Cut(path.Base(c.File), ".") // a guess, for a manually typed command line
	}
	if !slices.Contains([]string{SlotActive, SlotPassive, SlotRecovery, SlotLive}, c.Slot) {
		return CommandLine{}, fmt.Errorf("%w: muster.slot=%q must be one of active, passive, recovery, live",
			ErrCommandLine, c.Slot)
	}
	return c, nil
}

// isValidLabel reports whether label can be the label of an ext4 file system.
func isValidLabel(label string) bool {
	return label != "" && len(label) <= 16 && !strings.Contains(label, "/")
}

func isCleanAbs(p string) bool { return path.IsAbs(p) && path.Clean(p) == p }

// fromNetwork completes the command line of a network boot.
func fromNetwork(c CommandLine, values map[string]string) (CommandLine, error) {
	if c.Slot != SlotLive {
		return CommandLine{}, fmt.Errorf("%w: root=http://… requires muster.slot=live, got %q", ErrCommandLine, c.Slot)
	}
	c.URL, c.File = values["root"], liveFile
	_, _, err := splitURL(c.URL)
	if err == nil {
		c.NIC, err = parseNIC(values["BOOTIF"], values["ip"])
	}
	if err != nil {
		return CommandLine{}, fmt.Errorf("%w: %w", ErrCommandLine, err)
	}
	return c, nil
}

// splitWords splits as the kernel does: at white space that is not in double quotes.
func splitWords(line string) []string {
	var all []string
	var word strings.Builder
	quoted, started := false, false
	for _, c := range []byte(line) {
		switch {
		case c == '"':
			quoted, started = !quoted, true
		case !quoted && strings.ContainsRune(" \t\n\r", rune(c)):
			if started {
				all = append(all, word.String())
			}
			word.Reset()
			started = false
		default:
			word.WriteByte(c)
			started = true
		}
	}
	if started {
		all = append(all, word.String())
	}
	return all
}

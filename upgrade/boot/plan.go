package boot

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
)

// ErrNoState is returned when the file system that holds the slot was not found.
var ErrNoState = errors.New("file system of the slot not found")

// Op is what a step does.
type Op string

// Kinds of steps. Sources and targets are paths of the initramfs; /run is the same place before and after the move.
const (
	OpMount     Op = "mount"   // Source on Target
	OpFetch     Op = "fetch"   // the file Source from the network, through NIC, into memory as Target
	OpJoin      Op = "gather"  // the pieces of a slot file below Source, which go, into Target
	OpLoop      Op = "loop"    // the file Source, through a read-only loop device, on Target
	OpVerifyID  Op = "same"    // refuse a slot mounted on Target whose id is not Options
	OpMove      Op = "move"    // the mount Source to Target
	OpCheck     Op = "check"   // the file system on Source, with the image's e2fsck
	OpGrow      Op = "grow"    // the partition of Source to its disk
	OpUnlock    Op = "unlock"  // what is encrypted on Source, or will be: later steps mean that by Source
	OpSecrets   Op = "secrets" // have Target, where COS_OEM is mounted, show what is encrypted there; Options say how
	OpResize    Op = "resize"  // the file system on Source, mounted on Target, to its partition
	OpStage     Op = "stage"   // run the stage named Target in the image
	OpOverlay   Op = "overlay" // a writable layer below Source over Target
	OpCopy      Op = "copy"    // all that is in Source, if it is there, into Target
	OpSeed      Op = "seed"    // copy each of Paths from below Source to Target, where it is not there yet
	OpBind      Op = "bind"    // Source on Target
	OpMachineID Op = "id"      // the machine-id kept in Source, and once more in Paths, as Target
	OpWrite     Op = "write"   // Target, with Options as its content
	OpWriteUtab Op = "leave"   // all mounts below Source to systemd-shutdown: their table is Target
	OpReport    Op = "report"  // boot.json to Target
	OpProblem   Op = "problem" // note Options
)

// Step is one thing to be done. A failing step ends the boot unless it is Optional: then it is a problem, and Fallback,
// if there is one, is done in its place.
type Step struct {
	Op       Op
	Source   string
	Target   string
	Type     string // of the file system
	Options  string // as mount(8) takes them
	Paths    []string
	NIC      NIC
	Optional bool
	Quiet    bool // a failure is not even a problem: the path is not in this image
	Fallback []Step
}

// String is the step as `muster-init --dry-run` prints it.
func (s Step) String() string {
	words := []string{string(s.Op)}
	for _, w := range []string{s.Type, s.Source, s.Target} {
		if w != "" {
			words = append(words, w)
		}
	}
	if s.Options != "" {
		words = append(words, "["+strings.ReplaceAll(strings.TrimSpace(s.Options), "\n", "; ")+"]")
	}
	words = append(words, s.Paths...)
	if s.Op == OpFetch {
		words = append(words, "through", s.NIC.String())
	}
	if s.Optional {
		words = append(words, "(optional)")
	}
	for _, i := range s.Fallback {
		words = append(words, "else", i.String())
	}
	return strings.Join(words, " ")
}

// Input is what a plan is made from.
type Input struct {
	CommandLine string
	Layout      [][]byte          // contents of [LayoutFiles], nil before stage rootfs
	Devices     map[string]string // label to device, as far as found
	Secrets     bool              // a folder of COS_OEM is encrypted
}

const (
	sysroot     = "/sysroot"
	stateMount  = "/run/initramfs/cos-state"
	overlayBase = "/run/overlay"
	tmpfsMode   = "mode=0755,"
	// noPersistentMarker is there when a machine that has data runs without it: an agent would make itself a new identity.
	noPersistentMarker = "/run/muster/no-persistent"
)

const (
	// optionEncrypt is an option of [OpUnlock]: somebody wants the partition encrypted, so it is a problem when it is not.
	// Without it the partition is only opened. For [OpSecrets] it means that secrets are encrypted where the
	// partition is.
	optionEncrypt = "encrypt"
	// optionShortWait is an option of [OpSecrets]: a machine that needs help is worth more without its secrets than waiting.
	optionShortWait = "briefly"
)

// kernelMounts are the mounts that muster-init makes for itself and hands to the image.
var kernelMounts = []string{"/proc", "/sys", "/dev", "/run"}

// Plan returns the steps from mounted /proc, /sys, /dev and /run to a root file system that is ready to be switched to.
// The steps up to and with stage rootfs depend on no layout: the stage writes it. Errors wrap [ErrCommandLine] or
// [ErrNoState]; whatever else is wrong is a step of kind [OpProblem].
func Plan(in Input) ([]Step, error) {
	c, err := ParseCommandLine(in.CommandLine)
	if err != nil {
		return nil, err
	}
	steps, err := slotFileSteps(c, in.Devices[c.Label])
	if err != nil {
		return nil, err
	}
	steps = append(steps, Step{Op: OpLoop, Source: stateMount + c.File, Target: sysroot})
	if c.Image != "" {
		steps = append(steps, Step{Op: OpVerifyID, Target: sysroot, Options: c.Image})
	}
	for _, m := range kernelMounts {
		steps = append(steps, Step{Op: OpMove, Source: m, Target: sysroot + m})
	}
	steps = append(steps, Step{
		Op: OpMount, Source: "tmpfs", Target: overlayBase, Type: "tmpfs",
		Options: "size=25%," + tmpfsMode + "nodev,nosuid",
	})
	steps = append(steps, Step{Op: OpWrite, Target: "/run/cos/" + sentinel(c), Options: "1\n"})
	if c.Slot == SlotLive {
		for _, rules := range assemblyRules {
			steps = append(steps, Step{Op: OpWrite, Target: "/run/udev/rules.d/" + rules, Options: "# not in an installer\n"})
		}
		steps = append(steps, liveOEMSteps(c)...)
	} else {
		steps = append(steps, oemSteps(in.Devices[labelOEM])...)
		if in.Secrets {
			steps = append(steps, secretsStep(c))
		}
	}
	steps = append(steps, Step{Op: OpStage, Target: "rootfs", Optional: true})

	l := NewLayout(in.Layout)
	for _, p := range l.Problems {
		steps = append(steps, Step{Op: OpProblem, Options: p})
	}
	if l.Overlay != "25%" {
		steps = append(steps, Step{
			Op: OpMount, Source: "tmpfs", Target: overlayBase, Type: "tmpfs",
			Options:  "remount,size=" + l.Overlay + "," + tmpfsMode + "nodev,nosuid",
			Optional: true,
		})
	}
	for _, p := range l.Ephemeral {
		if !slices.Contains(l.Persistent, p) {
			steps = append(steps, overlayStep(p))
		}
	}
	steps = append(steps, volumeSteps(c, l, in)...)
	if c.inMemory() {
		steps = append(steps, Step{Op: OpCopy, Source: liveLocalDir, Target: sysroot + pathPersistent, Optional: true})
	}
	steps = append(steps, bindSteps(l)...)
	return append(steps,
		Step{
			Op: OpMount, Source: "tmpfs", Target: sysroot + "/tmp", Type: "tmpfs",
			Options: "mode=1777,size=50%,nodev,nosuid", Optional: true,
		},
		Step{
			Op: OpMachineID, Source: sysroot + pathPersistent + "/etc/machine-id", Target: sysroot + "/etc/machine-id",
			Paths: []string{sysroot + "/oem/muster/machine-id"}, Optional: true,
		},
		Step{Op: OpStage, Target: "initramfs", Optional: true},
		Step{Op: OpWriteUtab, Source: sysroot, Target: "/run/mount/utab", Optional: true},
		Step{Op: OpReport, Target: "/run/muster/boot.json", Optional: true},
	), nil
}

// slotFileSteps brings the slot file to where it is expected.
func slotFileSteps(c CommandLine, device string) ([]Step, error) {
	memory := Step{
		Op: OpMount, Source: "tmpfs", Target: stateMount, Type: "tmpfs",
		Options: "size=100%," + tmpfsMode + "nodev,nosuid", // what comes is known to fit
	}
	switch {
	case c.URL != "":
		return []Step{memory, {Op: OpFetch, Source: c.URL, Target: stateMount + c.File, NIC: c.NIC}}, nil
	case c.inMemory():
		return []Step{memory, {Op: OpJoin, Source: liveChunkDir, Target: stateMount + c.File}}, nil
	case device == "":
		return nil, fmt.Errorf("%w: no device has label %s", ErrNoState, c.Label)
	}
	filesystem := "ext4"
	if c.Slot == SlotLive {
		filesystem = "iso9660"
	}
	return []Step{{Op: OpMount, Source: device, Target: stateMount, Type: filesystem, Options: "ro"}}, nil
}

// assemblyRules are the udev rules that put RAIDs, volume groups and bcaches together, as Debian, Fedora and openSUSE call them.
// A file of the same name in /run replaces them. In an installer they would keep it from every disk that was a part of
// something, and nobody may be there to take that apart.
var assemblyRules = []string{
	"64-md-raid-assembly.rules", "65-md-incremental.rules", "69-bcache.rules", "69-dm-lvm.rules", "69-lvm.rules",
}

// sentinel is the file by which stages and units know what kind of boot this is.
func sentinel(c CommandLine) string {
	if c.Reset && c.Slot != SlotLive {
		return "autoreset_mode"
	}
	return c.Slot + "_mode"
}

// memoryOEM is /oem where there is no COS_OEM.
var memoryOEM = Step{
	Op: OpMount, Source: "tmpfs", Target: sysroot + "/oem", Type: "tmpfs", Options: "size=16m," + tmpfsMode + "nodev",
	Optional: true,
}

// liveOEMSteps takes the configuration from the medium, or from what came with the initramfs: a system to install from
// touches no disk while it boots.
func liveOEMSteps(c CommandLine) []Step {
	from := stateMount + "/oem"
	if c.inMemory() {
		from = liveOEMDir
	}
	return []Step{memoryOEM, {Op: OpCopy, Source: from, Target: memoryOEM.Target, Optional: true}}
}

func oemSteps(device string) []Step {
	target, fallback := memoryOEM.Target, memoryOEM
	if device == "" {
		return []Step{{Op: OpProblem, Options: "no device has label " + labelOEM}, fallback}
	}
	// A machine that can only read what it is told is still a member of its site.
	readOnly := Step{
		Op: OpMount, Source: device, Target: target, Type: "ext4", Options: "ro", Optional: true,
		Fallback: []Step{fallback},
	}
	return []Step{
		{Op: OpCheck, Source: device, Optional: true},
		{
			Op: OpMount, Source: device, Target: target, Type: "ext4", Options: "rw,noatime,errors=remount-ro",
			Optional: true, Fallback: []Step{readOnly},
		},
	}
}

// secretsStep opens what is encrypted on COS_OEM. Without the token an image would seem to be good, on a machine without a
// site. So the boot ends when the secrets cannot be shown, and the boot loader counts it.
func secretsStep(c CommandLine) Step {
	step := Step{Op: OpSecrets, Target: memoryOEM.Target}
	if c.Slot == SlotRecovery || c.Reset {
		step.Options, step.Optional = optionShortWait, true
	}
	return step
}

// overlayStep keeps each path's layer by name, and layer and work directory in one place as overlayfs wants it.
func overlayStep(p string) Step {
	return Step{
		Op: OpOverlay, Source: overlayBase + "/" + flattenPath(p), Target: sysroot + p, Optional: p != "/etc" && p != "/var",
	}
}

// flattenPath names a path as Kairos does in .state: without the first slash, the others as dashes.
func flattenPath(p string) string { return strings.ReplaceAll(strings.Trim(p, "/"), "/", "-") }

func volumeSteps(c CommandLine, l Layout, in Input) []Step {
	var steps []Step
	inMemory := c.Reset || c.Slot == SlotRecovery || c.Slot == SlotLive // this boot does not use COS_PERSISTENT
	slices.SortStableFunc(l.Volumes, func(a, b Volume) int { return cmp.Compare(a.Path, b.Path) })
	for _, v := range l.Volumes {
		device, target := in.Devices[v.Label], sysroot+v.Path
		fallback := Step{
			Op: OpMount, Source: "tmpfs", Target: target, Type: "tmpfs", Options: "size=25%," + tmpfsMode + "nodev",
		}
		lost := Step{Op: OpWrite, Target: noPersistentMarker, Options: "1\n"}
		switch {
		case v.Label == labelPersistent && inMemory:
			steps = append(steps, fallback)
		case c.Slot == SlotLive:
			// The layout is that of the machine which is made; the disk may hold what somebody wants to keep.
		case v.Label == labelPersistent && device == "":
			steps = append(steps, Step{Op: OpProblem, Options: "no device has label " + labelPersistent}, fallback, lost)
		case device == "":
			steps = append(steps, Step{Op: OpProblem, Options: "no device has label " + v.Label})
		case v.Label == labelPersistent:
			unlock := Step{Op: OpUnlock, Source: device, Optional: true}
			if l.Encrypted {
				unlock.Options = optionEncrypt
			}
			steps = append(steps,
				Step{Op: OpGrow, Source: device, Optional: true},
				unlock,
				Step{Op: OpSecrets, Target: memoryOEM.Target, Options: optionEncrypt},
				Step{Op: OpCheck, Source: device, Optional: true},
				Step{
					Op: OpMount, Source: device, Target: target, Type: "ext4", Options: "rw,noatime,errors=remount-ro",
					Optional: true, Fallback: []Step{fallback, lost},
				},
				Step{Op: OpResize, Source: device, Target: target, Optional: true})
		default:
			steps = append(steps,
				Step{Op: OpCheck, Source: device, Optional: true},
				Step{Op: OpMount, Source: device, Target: target, Type: "ext4", Options: "rw,noatime", Optional: true})
		}
	}
	return steps
}

// bindSteps seeds all persistent paths before the first is mounted, so that a path inside another is seeded
// from the image, too.
func bindSteps(l Layout) []Step {
	state := sysroot + l.State
	steps := []Step{{Op: OpSeed, Source: sysroot, Target: state, Paths: l.Persistent, Optional: true}}
	for _, p := range l.Persistent {
		steps = append(steps, Step{
			Op: OpBind, Source: path.Join(state, bindName(p)), Target: sysroot + p,
			Optional: true, Quiet: slices.Contains(persistentPaths, p),
		})
	}
	return steps
}

func bindName(p string) string { return flattenPath(p) + ".bind" }

// requiredLabels are the devices that a plan with this layout asks for, beside the slot's own.
func requiredLabels(c CommandLine, layout [][]byte) []string {
	if c.Slot == SlotLive {
		return nil
	}
	all := map[string]bool{labelOEM: true, labelPersistent: true}
	for _, v := range NewLayout(layout).Volumes {
		all[v.Label] = true
	}
	return slices.Sorted(maps.Keys(all))
}

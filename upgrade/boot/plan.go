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
var ErrNoState = errors.New("the slot's file system was not found")

// Op is the operation of a step.
type Op string

// Operations. Sources and targets are paths in the initramfs; /run is valid both before and after it is moved.
const (
	OpMount     Op = "mount"      // mount Source on Target
	OpFetch     Op = "fetch"      // download the URL Source through NIC to Target
	OpLoop      Op = "loop"       // mount the file Source read-only on Target
	OpVerifyID  Op = "verify-id"  // fail unless the slot on Target has the ID in Options
	OpMove      Op = "move"       // move the mount Source to Target
	OpCheck     Op = "fsck"       // run the image's e2fsck on Source
	OpGrow      Op = "grow"       // extend the partition Source to the end of its disk
	OpUnlock    Op = "unlock"     // unlock or encrypt Source; later steps use the opened device
	OpSecrets   Op = "secrets"    // mount the encrypted directory of COS_OEM over Target
	OpResize    Op = "resize"     // grow the file system on Source, mounted on Target
	OpStage     Op = "stage"      // run the stage named Target in the image
	OpOverlay   Op = "overlay"    // mount an overlay on Target, with its upper layer in Source
	OpCopy      Op = "copy"       // copy the contents of Source, if it exists, to Target
	OpSeed      Op = "seed"       // copy each of Paths from Source to Target, unless it already has files
	OpBind      Op = "bind"       // bind-mount Source on Target
	OpReadOnly  Op = "read-only"  // make Target read-only, because its data would not persist
	OpNoData    Op = "no-data"    // write the last problem to Target, which keeps the agent from starting
	OpMachineID Op = "machine-id" // write the machine-id from Source, or its copy in Paths, to Target
	OpWrite     Op = "write"      // write Options to Target
	OpWriteUtab Op = "utab"       // list the mounts below Source in the utab file Target
	OpReport    Op = "report"     // write boot.json to Target
	OpProblem   Op = "problem"    // record Options as a problem
)

// Step is one action of a plan. A failure aborts the boot, unless the step is Optional: then it is recorded as a
// problem and Fallback runs instead.
type Step struct {
	Op       Op
	Source   string
	Target   string
	Type     string // of the file system
	Options  string // in mount(8) syntax
	Paths    []string
	NIC      NIC
	Optional bool
	Quiet    bool // do not record a problem if the image lacks the path
	Fallback []Step
}

// String formats the step for `muster-init --dry-run`.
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
		words = append(words, "on", s.NIC.String())
	}
	if s.Optional {
		words = append(words, "(optional)")
	}
	for _, i := range s.Fallback {
		words = append(words, "else", i.String())
	}
	return strings.Join(words, " ")
}

// Input is the input to [Plan].
type Input struct {
	CommandLine string
	Layout      [][]byte          // contents of [LayoutFiles], nil before stage rootfs
	Devices     map[string]string // label to device, for those found so far
	Secrets     bool              // COS_OEM has an encrypted directory
	// LayoutError is why Layout may be incomplete, or nil.
	LayoutError error
}

const (
	sysroot     = "/sysroot"
	stateMount  = "/run/initramfs/cos-state"
	overlayBase = "/run/overlay"
	tmpfsMode   = "mode=0755,"
	// imageMount shows the image without the mounts on it. Package config/steps restores files from there.
	imageMount = "/run/initramfs/image"
	// noPersistentMarker exists if the machine runs without its persistent data. The agent would otherwise create a new
	// identity. The file holds the reason.
	noPersistentMarker = "/run/muster/no-persistent"
	// layoutMarker exists if the steps of stage rootfs have succeeded, whatever else has failed.
	layoutMarker = "/run/muster/layout-complete"
	stageRootfs  = "rootfs"
)

const (
	// optionEncrypt makes [OpSecrets] encrypt the secrets if the partition is encrypted.
	optionEncrypt = "encrypt"
	// optionShortWait limits how long [OpSecrets] waits for a key. It is better for the recovery system to boot without
	// its secrets than not at all.
	optionShortWait = "short-wait"
)

// kernelMounts are the mounts that muster-init makes for itself and hands to the image.
var kernelMounts = []string{"/proc", "/sys", "/dev", "/run"}

// Plan returns the steps that assemble the root file system, given that /proc, /sys, /dev and /run are mounted. The
// steps up to and including stage rootfs do not depend on the layout, which that stage writes. Errors wrap
// [ErrCommandLine] or [ErrNoState]; any other problem becomes an [OpProblem] step.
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
			steps = append(steps, Step{
				Op: OpWrite, Target: "/run/udev/rules.d/" + rules, Options: "# disabled in the installer\n",
			})
		}
		steps = append(steps, liveOEMSteps()...)
	} else {
		steps = append(steps, oemSteps(in.Devices[labelOEM])...)
		if in.Secrets {
			steps = append(steps, secretsStep(c))
		}
	}
	steps = append(steps, Step{Op: OpStage, Target: stageRootfs, Optional: true})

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
	steps = append(steps, Step{Op: OpBind, Source: sysroot, Target: imageMount, Optional: true})
	if !l.isWritable(pathOpt) { // only so that the mount points in it can be created
		overlay := overlayStep(pathOpt)
		overlay.Quiet = true
		steps = append(steps, overlay)
	}
	for _, p := range l.Ephemeral {
		if !slices.Contains(l.Persistent, p) {
			steps = append(steps, overlayStep(p))
		}
	}
	steps = append(steps, volumeSteps(c, l, in)...)
	steps = append(steps, bindSteps(sysroot, l)...)
	if !l.isWritable(pathOpt) {
		steps = append(steps, readOnlyStep(sysroot+pathOpt))
	}
	return append(steps,
		Step{
			Op: OpMount, Source: "tmpfs", Target: sysroot + "/tmp", Type: "tmpfs",
			Options: "mode=1777,size=50%,nodev,nosuid", Optional: true,
		},
		Step{
			Op: OpMachineID, Source: sysroot + pathPersistent + "/etc/machine-id", Target: sysroot + "/etc/machine-id",
			Paths: []string{sysroot + "/oem/muster/machine-id"}, Optional: true,
		},
		// All machines would share the image's hostname. A container build cannot remove it, because it mounts the file.
		Step{Op: OpWrite, Target: sysroot + "/etc/hostname", Optional: true},
		Step{Op: OpStage, Target: "initramfs", Optional: true},
		Step{Op: OpWriteUtab, Source: sysroot, Target: "/run/mount/utab", Optional: true},
		Step{Op: OpReport, Target: "/run/muster/boot.json", Optional: true},
	), nil
}

// slotFileSteps returns the steps that make the slot file available below stateMount.
func slotFileSteps(c CommandLine, device string) ([]Step, error) {
	memory := Step{
		Op: OpMount, Source: "tmpfs", Target: stateMount, Type: "tmpfs",
		Options: "size=100%," + tmpfsMode + "nodev,nosuid", // the slot file is known to fit
	}
	switch {
	case c.URL != "":
		return []Step{memory, {Op: OpFetch, Source: c.URL, Target: stateMount + c.File, NIC: c.NIC}}, nil
	case device == "":
		return nil, fmt.Errorf("%w: no device has label %s", ErrNoState, c.Label)
	}
	filesystem := "ext4"
	if c.Slot == SlotLive {
		filesystem = "iso9660"
	}
	return []Step{{Op: OpMount, Source: device, Target: stateMount, Type: filesystem, Options: "ro"}}, nil
}

// assemblyRules are the udev rules that assemble RAID, LVM and bcache devices on Debian, Fedora and openSUSE. A file of
// the same name in /run masks them. Otherwise they would hold old member disks busy and block an unattended
// installation.
var assemblyRules = []string{
	"64-md-raid-assembly.rules", "65-md-incremental.rules", "69-bcache.rules", "69-dm-lvm.rules", "69-lvm.rules",
}

// sentinel returns the name of the file that indicates the boot mode to stages and units.
func sentinel(c CommandLine) string {
	if c.Reset && c.Slot != SlotLive {
		return "autoreset_mode"
	}
	return c.Slot + "_mode"
}

// memoryOEM mounts a tmpfs on /oem in place of COS_OEM.
var memoryOEM = Step{
	Op: OpMount, Source: "tmpfs", Target: sysroot + "/oem", Type: "tmpfs", Options: "size=16m," + tmpfsMode + "nodev",
	Optional: true,
}

// liveOEMSteps copies the configuration from the installation media. A live system touches no disk during boot.
func liveOEMSteps() []Step {
	return []Step{memoryOEM, {Op: OpCopy, Source: stateMount + "/oem", Target: memoryOEM.Target, Optional: true}}
}

func oemSteps(device string) []Step {
	target, fallback := memoryOEM.Target, memoryOEM
	if device == "" {
		return []Step{{Op: OpProblem, Options: "no device has label " + labelOEM}, fallback}
	}
	// With a read-only configuration, the machine can still join its site.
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

// secretsStep unlocks the encrypted directory of COS_OEM. Without its token, the machine would belong to no site and
// any image would appear healthy. A failure therefore aborts the boot, and the boot loader counts the attempt.
func secretsStep(c CommandLine) Step {
	step := Step{Op: OpSecrets, Target: memoryOEM.Target}
	if c.Slot == SlotRecovery || c.Reset {
		step.Options, step.Optional = optionShortWait, true
	}
	return step
}

// overlayStep gives each path its own upper and work directories, on one file system as overlayfs requires.
func overlayStep(p string) Step {
	return Step{
		Op: OpOverlay, Source: overlayBase + "/" + flattenPath(p), Target: sysroot + p, Optional: p != "/etc" && p != "/var",
	}
}

// flattenPath converts a path to Kairos's name for it in .state: no leading slash, and dashes for the others.
func flattenPath(p string) string { return strings.ReplaceAll(strings.Trim(p, "/"), "/", "-") }

// noData puts the machine into rescue mode.
var noData = Step{Op: OpNoData, Target: noPersistentMarker}

// readOnlyStep protects a path that should be persistent, or looks as if it were. An application had better fail than
// lose its data at the next reboot.
func readOnlyStep(target string) Step { return Step{Op: OpReadOnly, Target: target, Optional: true} }

func volumeSteps(c CommandLine, l Layout, in Input) []Step {
	var steps []Step
	inMemory := c.Reset || c.Slot == SlotRecovery || c.Slot == SlotLive // this boot does not use COS_PERSISTENT
	slices.SortStableFunc(l.Volumes, func(a, b Volume) int { return cmp.Compare(a.Path, b.Path) })
	for _, v := range l.Volumes {
		device, target := in.Devices[v.Label], sysroot+v.Path
		fallback := Step{
			Op: OpMount, Source: "tmpfs", Target: target, Type: "tmpfs", Options: "size=25%," + tmpfsMode + "nodev",
		}
		switch {
		case v.Label == labelPersistent && inMemory:
			steps = append(steps, fallback)
		case c.Slot == SlotLive:
			// The layout is meant for the installed system, and the disk may hold data that must be kept.
		case v.Label == labelPersistent && device == "":
			steps = append(steps, Step{Op: OpProblem, Options: "no device has label " + labelPersistent}, fallback, noData)
		case device == "":
			steps = append(steps, Step{Op: OpProblem, Options: "no device has label " + v.Label}, readOnlyStep(target))
		case v.Label == labelPersistent && in.LayoutError != nil:
			reason := fmt.Sprintf("the persistent paths are unknown: %v", in.LayoutError)
			steps = append(steps, Step{Op: OpProblem, Options: reason}, fallback, noData)
		case v.Label == labelPersistent:
			steps = append(steps,
				Step{Op: OpGrow, Source: device, Optional: true},
				Step{Op: OpUnlock, Source: device, Optional: true, Fallback: []Step{noData}},
				Step{Op: OpSecrets, Target: memoryOEM.Target, Options: optionEncrypt},
				Step{Op: OpCheck, Source: device, Optional: true},
				Step{
					Op: OpMount, Source: device, Target: target, Type: "ext4", Options: "rw,noatime,errors=remount-ro",
					Optional: true, Fallback: []Step{fallback, noData},
				},
				Step{Op: OpResize, Source: device, Target: target, Optional: true})
		default:
			steps = append(steps,
				Step{Op: OpCheck, Source: device, Optional: true},
				Step{
					Op: OpMount, Source: device, Target: target, Type: "ext4", Options: "rw,noatime",
					Optional: true, Fallback: []Step{readOnlyStep(target)},
				})
		}
	}
	return steps
}

// bindSteps seeds all persistent paths before the first is mounted, so that a path inside another is seeded
// from the image, too.
func bindSteps(root string, l Layout) []Step {
	state := root + l.State
	steps := []Step{{Op: OpSeed, Source: root, Target: state, Paths: l.Persistent, Optional: true}}
	for _, p := range l.Persistent {
		step := Step{Op: OpBind, Source: path.Join(state, bindName(p)), Target: root + p, Optional: true}
		if slices.Contains(requiredPaths, p) {
			step.Fallback = []Step{noData}
		} else {
			step.Quiet = slices.Contains(persistentPaths, p)
			step.Fallback = []Step{readOnlyStep(step.Target)}
		}
		steps = append(steps, step)
	}
	return steps
}

func bindName(p string) string { return flattenPath(p) + ".bind" }

// requiredLabels returns the labels that a plan with this layout needs, in addition to the slot's own.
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

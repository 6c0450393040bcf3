package boot

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/muster-edge/muster/internal/persistent"
)

// LayoutFiles are read from /run/cos in this order, after stage rootfs. As in Kairos, the first replaces the defaults
// and the others add to them.
var LayoutFiles = []string{"cos-layout.env", "extra-layout.env", "custom-layout.env"}

// ephemeralPaths is Kairos's RW_PATHS.
var ephemeralPaths = []string{"/etc", "/srv", "/var"}

// The persistent paths are defined where validation can read them.
var persistentPaths, requiredPaths = persistent.Paths, persistent.Required

// requiredEphemeral paths are writable regardless of the layout, because systemd needs them.
var requiredEphemeral = []string{"/etc", "/var"}

// Volume is a file system that a layout mounts.
type Volume struct{ Label, Path string }

// Layout describes the writable paths and their backing storage.
type Layout struct {
	Overlay    string // size of the tmpfs behind the ephemeral paths, in tmpfs(5) syntax
	Ephemeral  []string
	Persistent []string
	State      string // where the persistent paths are kept
	Volumes    []Volume
	Problems   []string // invalid settings in the layout files
}

// Labels and paths that every layout has.
const (
	labelOEM        = "COS_OEM"
	labelPersistent = "COS_PERSISTENT"
	pathPersistent  = "/usr/local"
	pathOpt         = "/opt"
	pathState       = "/usr/local/.state"
)

// NewLayout merges the contents of [LayoutFiles]; a missing file is nil. Invalid settings are skipped and listed in
// Problems, so that a typo cannot prevent the boot.
func NewLayout(files [][]byte) Layout {
	l := Layout{Overlay: "25%", State: pathState, Volumes: []Volume{{labelPersistent, pathPersistent}}}
	ephemeral, persistent := ephemeralPaths, persistentPaths
	for i, data := range files {
		env, err := ParseEnv(data)
		if err != nil {
			name := "layout"
			if i < len(LayoutFiles) {
				name = LayoutFiles[i]
			}
			l.addProblem("read %s: %v", name, err)
		}
		if v := splitList(env["RW_PATHS"]); len(v) > 0 {
			ephemeral = addOrSet(ephemeral, v, i)
		}
		if v := splitList(env["PERSISTENT_STATE_PATHS"]); len(v) > 0 {
			persistent = addOrSet(persistent, v, i)
		}
		ephemeral = append(slices.Clone(ephemeral), splitList(env["CUSTOM_EPHEMERAL_MOUNTS"])...)
		persistent = append(slices.Clone(persistent), splitList(env["CUSTOM_BIND_MOUNTS"])...)
		if v := env["PERSISTENT_STATE_TARGET"]; v != "" {
			if isWithin(path.Clean(v), pathPersistent) && path.Clean(v) != pathPersistent {
				l.State = path.Clean(v)
			} else {
				l.addProblem("PERSISTENT_STATE_TARGET=%q is not below %s", v, pathPersistent)
			}
		}
		if v := env["OVERLAY"]; v != "" {
			l.setOverlay(v)
		}
		for _, v := range splitList(env["VOLUMES"]) {
			l.addVolume(v)
		}
	}
	l.Ephemeral = l.cleanPaths("ephemeral", append(slices.Clone(ephemeral), requiredEphemeral...))
	l.Ephemeral = slices.DeleteFunc(l.Ephemeral, func(p string) bool {
		if overlaps(p, pathPersistent) {
			l.addProblem("ephemeral path %s overlaps the %s mount", p, labelPersistent)
			return true
		}
		return l.isVolume(p)
	})
	l.Persistent = l.cleanPaths("persistent", append(slices.Clone(persistent), requiredPaths...))
	names := map[string]string{}
	l.Persistent = slices.DeleteFunc(l.Persistent, func(p string) bool {
		if other, taken := names[bindName(p)]; taken { // /a/b-c and /a/b/c would share a directory
			l.addProblem("persistent path %s would share its state directory with %s", p, other)
			return true
		}
		names[bindName(p)] = p
		if l.isVolume(p) {
			return true // a volume is already persistent
		}
		if isWithin(l.State, p) { // the bind mount would hide its own source
			l.addProblem("persistent path %s contains the state directory", p)
			return true
		}
		return false
	})
	return l
}

func (l *Layout) addProblem(format string, args ...any) {
	l.Problems = append(l.Problems, "layout: "+fmt.Sprintf(format, args...))
}

func (l *Layout) isVolume(p string) bool {
	return slices.ContainsFunc(l.Volumes, func(v Volume) bool { return v.Path == p })
}

// isWritable reports whether the layout has a mount on p itself.
func (l *Layout) isWritable(p string) bool {
	return slices.Contains(l.Ephemeral, p) || slices.Contains(l.Persistent, p) || l.isVolume(p)
}

// setOverlay accepts Kairos's syntax (tmpfs:25%) or a bare size.
func (l *Layout) setOverlay(v string) {
	size := strings.TrimPrefix(v, "tmpfs:")
	digits := strings.TrimRight(size, "%kKmMgG")
	isNumber := len(digits) <= 12 && strings.Trim(digits, "0123456789") == ""
	isZero := strings.Trim(digits, "0") == "" // or empty
	if !isNumber || isZero || len(size)-len(digits) > 1 {
		l.addProblem("OVERLAY=%q must have the form tmpfs:SIZE", v)
		return
	}
	l.Overlay = size
}

func (l *Layout) addVolume(v string) {
	label, mountpoint, ok := strings.Cut(strings.TrimPrefix(v, "LABEL="), ":")
	mountpoint, _, _ = strings.Cut(mountpoint, ":") // ignore Kairos's mount options
	if label == labelOEM {
		return // /oem is mounted before any layout is read
	}
	if !ok || !strings.HasPrefix(v, "LABEL=") || !isValidLabel(label) {
		l.addProblem("volume %q must have the form LABEL=NAME:PATH", v)
		return
	}
	cleaned := l.cleanPaths("volume", []string{mountpoint})
	if len(cleaned) == 0 {
		return
	}
	volume := Volume{label, cleaned[0]}
	if label == labelPersistent && volume.Path != pathPersistent {
		l.addProblem("%s must be mounted on %s, not on %s", label, pathPersistent, volume.Path)
		return
	}
	if slices.Contains(l.Volumes, volume) {
		return
	}
	if l.isVolume(volume.Path) || slices.Contains(requiredPaths, volume.Path) ||
		slices.Contains(requiredEphemeral, volume.Path) {
		l.addProblem("volume %s: mount point %s is already in use", label, volume.Path)
		return
	}
	l.Volumes = append(l.Volumes, volume)
}

// reservedPaths are mounted by muster-init itself; a mount over them, or over a parent, breaks the boot.
var reservedPaths = []string{"/proc", "/sys", "/dev", "/run", "/tmp", "/oem", "/usr/lib", "/usr/bin", "/usr/sbin", "/boot"}

// cleanPaths returns the valid mount points in all: cleaned, deduplicated and with parents first.
func (l *Layout) cleanPaths(what string, all []string) []string {
	var good []string
	for _, p := range all {
		cleaned := path.Clean(p)
		unsafe := slices.Contains(strings.Split(p, "/"), "..") || strings.ContainsFunc(p, isUnsafeRune)
		reserved := slices.ContainsFunc(reservedPaths, func(r string) bool { return overlaps(r, cleaned) }) // "/" too
		if !path.IsAbs(p) || unsafe || reserved {
			l.addProblem("%s path %q is not a valid mount point", what, p)
			continue
		}
		good = append(good, cleaned)
	}
	slices.Sort(good)
	return slices.Compact(good)
}

// isUnsafeRune reports whether c has a special meaning in overlayfs options or on a console.
func isUnsafeRune(c rune) bool {
	return c <= ' ' || strings.ContainsRune(",:\\\x7f\ufffd", c)
}

// isWithin reports whether p is dir or is below it.
func isWithin(p, dir string) bool {
	return p == dir || strings.HasPrefix(p, strings.TrimSuffix(dir, "/")+"/")
}

// overlaps reports whether one of two paths is within the other.
func overlaps(a, b string) bool { return isWithin(a, b) || isWithin(b, a) }

func addOrSet(old, v []string, file int) []string {
	if file == 0 {
		return v
	}
	return append(slices.Clone(old), v...)
}

func splitList(v string) []string {
	return strings.FieldsFunc(v, func(c rune) bool { return strings.ContainsRune(" \t\n,", c) })
}

// maxEnvSize bounds a layout file; stages write a few hundred bytes.
const maxEnvSize = 64 << 10

// ParseEnv parses KEY=value lines like systemd's EnvironmentFile= or a shell, with comments, `export`, and single and
// double quotes. It returns the valid lines even if the error lists malformed ones.
func ParseEnv(data []byte) (map[string]string, error) {
	env := map[string]string{}
	if len(data) > maxEnvSize {
		return env, fmt.Errorf("size of %d bytes exceeds the limit of %d", len(data), maxEnvSize)
	}
	var bad []string
	for i, line := range strings.Split(string(data), "\n") {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		key, value, ok := strings.Cut(strings.TrimPrefix(line, "export "), "=")
		key = strings.TrimSpace(key)
		value, closed := unquote(strings.TrimSpace(value))
		validKey := key != "" && strings.Trim(key, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_") == ""
		if !ok || !closed || !validKey {
			bad = append(bad, fmt.Sprint(i+1))
			continue
		}
		env[key] = value
	}
	if bad != nil {
		return env, fmt.Errorf("expected KEY=value on line %s", strings.Join(bad, ", "))
	}
	return env, nil
}

func unquote(v string) (string, bool) {
	if v == "" || (v[0] != '"' && v[0] != '\'') {
		return v, !strings.ContainsAny(v, "\"'\x00")
	}
	inner, rest, closed := strings.Cut(v[1:], v[:1])
	rest = strings.TrimSpace(rest)
	endsLine := rest == "" || rest[0] == '#'
	return inner, closed && endsLine && !strings.Contains(inner, "\x00")
}

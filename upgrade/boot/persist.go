package boot

import (
	"io"
	"os"
	"slices"
	"strings"
)

// Persist makes paths persistent on a booted machine, unless they already are, and returns the problems. It is for a
// configuration that stage rootfs could not read: one from a config drive or a URL, or a file that has been repaired.
func Persist(paths []string) (problems []string) {
	m := newMachine("", &console{screen: io.Discard}, nil)
	if err := m.persist("", paths); err != nil {
		m.addProblem("%v", err)
	}
	return m.problems
}

func (m *machine) persist(root string, paths []string) error {
	files, err := m.readLayout()
	if err != nil {
		return err
	}
	booted := NewLayout(files)
	late := NewLayout(append(files, []byte("CUSTOM_BIND_MOUNTS="+strings.Join(paths, ","))))
	late.Persistent = slices.DeleteFunc(late.Persistent, func(p string) bool {
		if slices.Contains(booted.Persistent, p) || isSameFile(m.path(root+p), m.path(root+late.State+"/"+bindName(p))) {
			return true
		}
		hidesMount := slices.ContainsFunc(booted.Persistent, func(inner string) bool { return isWithin(inner, p) }) ||
			slices.ContainsFunc(booted.Volumes, func(v Volume) bool { return isWithin(v.Path, p) })
		if hidesMount {
			m.addProblem("%s contains other mounts, so it persists only if /oem lists it when the machine boots", p)
		}
		return hidesMount
	})
	if len(late.Persistent) == 0 {
		return nil
	}
	steps := bindSteps(root, late)
	needsOpt := slices.ContainsFunc(late.Persistent, func(p string) bool { return isWithin(p, pathOpt) })
	if needsOpt && !late.isWritable(pathOpt) && !booted.isWritable(pathOpt) {
		writable := Step{Op: OpMount, Target: root + pathOpt, Options: "remount,bind,rw", Optional: true}
		steps = slices.Concat([]Step{writable}, steps, []Step{readOnlyStep(writable.Target)})
	}
	for _, s := range steps {
		if err := m.runStep(s); err != nil {
			return err
		}
	}
	return nil
}

func isSameFile(a, b string) bool {
	one, err := os.Stat(a)
	other, otherErr := os.Stat(b)
	return err == nil && otherErr == nil && os.SameFile(one, other)
}

package stagespec

import (
	"bytes"
	"compress/gzip"
	"encoding/base64"
	"io"
	"io/fs"
	"maps"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"

	"github.com/muster-edge/muster/config/template"
)

// yip renders Go templates in files and commands, and provides only .Values. It would corrupt templates meant for other
// software: Docker's {{ .Names }} becomes "<no value>", and a file of Prometheus template definitions becomes empty.

// isYipTemplate reports whether a template may be meant for yip.
func isYipTemplate(text string) bool {
	return template.IsTemplate(text) && strings.Contains(text, ".Values")
}

// escapeTemplate escapes a template that is meant for other software, so that yip reproduces it unchanged.
func escapeTemplate(text string) string {
	if !template.IsTemplate(text) || isYipTemplate(text) {
		return text
	}
	if len(text) <= template.MaxLength && template.CheckText(text) == nil {
		return text
	}
	return strings.ReplaceAll(text, "{{", `{{"{{"}}`)
}

// toFileMode converts a Unix mode to the fs.FileMode that yip expects, which has different setuid, setgid and sticky
// bits.
func toFileMode(unix uint32) uint32 {
	mode := fs.FileMode(unix).Perm()
	for bit, of := range map[uint32]fs.FileMode{0o1000: fs.ModeSticky, 0o2000: fs.ModeSetgid, 0o4000: fs.ModeSetuid} {
		if unix&bit != 0 {
			mode |= of
		}
	}
	return uint32(mode)
}

// NormalizeSteps escapes foreign templates, converts modes, and locks the accounts without a password, for which yip
// would set an empty one.
func NormalizeSteps(steps []schema.Stage) []schema.Stage {
	for i := range steps {
		step := &steps[i]
		step.Users = maps.Clone(step.Users)
		for name, user := range step.Users {
			user.LockPasswd = user.LockPasswd || user.PasswordHash == ""
			step.Users[name] = user
		}
		step.If = escapeTemplate(step.If)
		step.Commands = slices.Clone(step.Commands)
		for j := range step.Commands {
			step.Commands[j] = escapeTemplate(step.Commands[j])
		}
		step.Directories, step.Downloads = slices.Clone(step.Directories), slices.Clone(step.Downloads)
		for j := range step.Directories {
			step.Directories[j].Permissions = toFileMode(step.Directories[j].Permissions)
		}
		for j := range step.Downloads {
			step.Downloads[j].Permissions = toFileMode(step.Downloads[j].Permissions)
		}
		step.Files = slices.Clone(step.Files)
		for j := range step.Files {
			step.Files[j].Permissions = toFileMode(step.Files[j].Permissions)
			if f := &step.Files[j]; f.Encoding == "" {
				f.Content = escapeTemplate(f.Content)
			} else if text, err := decodeContent(*f); err == nil && len(text) <= maxTemplateSize && escapeTemplate(text) != text {
				f.Content, f.Encoding = escapeTemplate(text), ""
			}
		}
	}
	return steps
}

// decodeContent returns a file's decoded content. Decompression stops just beyond maxTemplateSize. Callers leave it to
// yip to report errors.
func decodeContent(f schema.File) (string, error) {
	content, err := []byte(f.Content), error(nil)
	if strings.Contains(f.Encoding, "64") {
		content, err = base64.StdEncoding.DecodeString(f.Content)
	}
	if err == nil && strings.HasPrefix(f.Encoding, "gz") {
		var r *gzip.Reader
		if r, err = gzip.NewReader(bytes.NewReader(content)); err == nil {
			content, err = io.ReadAll(io.LimitReader(r, maxTemplateSize+1))
		}
	}
	return string(content), err
}

// maxTemplateSize limits how much content is decompressed for inspection, in bytes.
const maxTemplateSize = 1 << 20

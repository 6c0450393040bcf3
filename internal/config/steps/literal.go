package steps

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

	"github.com/muster-edge/muster/internal/config/template"
)

// yip fills Go templates in files and commands, and knows .Values alone. Those of other programs it would spoil: of
// docker's {{ .Names }} it makes "<no value>", and of a file that defines templates for Prometheus nothing at all.

// isYipTemplate tells whether a template may be meant for yip.
func isYipTemplate(text string) bool {
	return template.IsTemplate(text) && strings.Contains(text, ".Values")
}

// escapeTemplate returns a text that yip turns into the given one, if that is a template of another program's.
func escapeTemplate(text string) string {
	if !template.IsTemplate(text) || isYipTemplate(text) {
		return text
	}
	if len(text) <= template.MaxLength && template.CheckText(text) == nil {
		return text
	}
	return strings.ReplaceAll(text, "{{", `{{"{{"}}`)
}

// toFileMode is a mode of Unix as yip takes it: Go has other bits for the sticky one and its two neighbours.
func toFileMode(unix uint32) uint32 {
	mode := fs.FileMode(unix).Perm()
	for bit, of := range map[uint32]fs.FileMode{0o1000: fs.ModeSticky, 0o2000: fs.ModeSetgid, 0o4000: fs.ModeSetuid} {
		if unix&bit != 0 {
			mode |= of
		}
	}
	return uint32(mode)
}

// normalizeSteps makes the texts of steps literal, and gives nobody an empty password: yip would, to whoever has none.
func normalizeSteps(steps []schema.Stage) []schema.Stage {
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

// decodeContent returns what a file holds, only its beginning if that is long. The error is yip's to say.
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

// maxTemplateSize bounds what is unpacked to look into it, in bytes.
const maxTemplateSize = 1 << 20

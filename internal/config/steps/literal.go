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

// forYip tells whether a template may be meant for yip.
func forYip(text string) bool { return template.Is(text) && strings.Contains(text, ".Values") }

// literal returns a text that yip turns into the given one, if that is a template of another program's.
func literal(text string) string {
	if !template.Is(text) || forYip(text) {
		return text
	}
	if len(text) <= template.MaxLength && template.TryText(text) == nil {
		return text
	}
	return strings.ReplaceAll(text, "{{", `{{"{{"}}`)
}

// goMode is a mode of Unix as yip takes it: Go has other bits for the sticky one and its two neighbours.
func goMode(unix uint32) uint32 {
	mode := fs.FileMode(unix).Perm()
	for bit, of := range map[uint32]fs.FileMode{0o1000: fs.ModeSticky, 0o2000: fs.ModeSetgid, 0o4000: fs.ModeSetuid} {
		if unix&bit != 0 {
			mode |= of
		}
	}
	return uint32(mode)
}

// asWritten makes the texts of steps literal, and gives nobody an empty password: yip would, to whoever has none.
func asWritten(steps []schema.Stage) []schema.Stage {
	for i := range steps {
		step := &steps[i]
		step.Users = maps.Clone(step.Users)
		for name, user := range step.Users {
			user.LockPasswd = user.LockPasswd || user.PasswordHash == ""
			step.Users[name] = user
		}
		step.If = literal(step.If)
		step.Commands = slices.Clone(step.Commands)
		for j := range step.Commands {
			step.Commands[j] = literal(step.Commands[j])
		}
		step.Directories, step.Downloads = slices.Clone(step.Directories), slices.Clone(step.Downloads)
		for j := range step.Directories {
			step.Directories[j].Permissions = goMode(step.Directories[j].Permissions)
		}
		for j := range step.Downloads {
			step.Downloads[j].Permissions = goMode(step.Downloads[j].Permissions)
		}
		step.Files = slices.Clone(step.Files)
		for j := range step.Files {
			step.Files[j].Permissions = goMode(step.Files[j].Permissions)
			if f := &step.Files[j]; f.Encoding == "" {
				f.Content = literal(f.Content)
			} else if text, err := decode(*f); err == nil && len(text) <= maxTemplate && literal(text) != text {
				f.Content, f.Encoding = literal(text), ""
			}
		}
	}
	return steps
}

// decode returns what a file holds, only its beginning if that is long. The error is yip's to say.
func decode(f schema.File) (string, error) {
	content, err := []byte(f.Content), error(nil)
	if strings.Contains(f.Encoding, "64") {
		content, err = base64.StdEncoding.DecodeString(f.Content)
	}
	if err == nil && strings.HasPrefix(f.Encoding, "gz") {
		var r *gzip.Reader
		if r, err = gzip.NewReader(bytes.NewReader(content)); err == nil {
			content, err = io.ReadAll(io.LimitReader(r, maxTemplate+1))
		}
	}
	return string(content), err
}

// maxTemplate bounds what is unpacked to look into it, in bytes.
const maxTemplate = 1 << 20

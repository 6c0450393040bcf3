package stagespec

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/mudler/yip/pkg/schema"
	cloudinit "github.com/mudler/yip/pkg/schema/cloudinit"
	"go.yaml.in/yaml/v3"

	"github.com/muster-edge/muster/config/template"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/fetch"
)

// Check rejects stages that yip cannot decode, so that the error appears during validation rather than at the next
// boot.
func Check(r *tree.Report, e tree.Entry) {
	if e.Value.Kind != tree.Map {
		checkType[map[string][]schema.Stage](r, e.Key, e.Value)
	}
	for _, stage := range e.Value.Entries {
		path := e.Key + "." + tree.SafeKey(stage.Key)
		if stage.Value.Kind != tree.List {
			checkType[[]schema.Stage](r, path, stage.Value)
			continue
		}
		checkStageName(r, stage)
		kind, isKnown := KindOf(stage.Key)
		isIgnored := isKnown && kind.When == ""
		for i, step := range stage.Value.Items { // one by one, because they may come from different files
			path := fmt.Sprintf("%s[%d]", path, i)
			if checkType[schema.Stage](r, path, step) && !isIgnored {
				warnIgnoredKeys(r, path, step, stepType)
				warnKairosAgent(r, path+".if", step.Get("if"))
				for i, command := range entriesOf(step.Get("commands")) {
					warnKairosAgent(r, fmt.Sprintf("%s.commands[%d]", path, i), command)
				}
			}
		}
	}
}

// kairosAgentCall matches the program where a shell expects a command.
var kairosAgentCall = regexp.MustCompile("(?m)(^|[;|&(`!]|\\b(if|then|do|sudo) )\\s*(/\\S*/)?kairos-agent(\\s|$)")

// warnKairosAgent warns about a script that calls Kairos's agent. In an `if`, that silently skips the step.
func warnKairosAgent(r *tree.Report, path string, script *tree.Node) {
	if script != nil && kairosAgentCall.MatchString(script.Text) {
		r.Warnf(script.Origin, path, "runs kairos-agent, which Muster's OS does not have. To detect the booted system, "+
			"test for /run/cos/active_mode, passive_mode or recovery_mode")
	}
}

// checkType reports whether n can be decoded as a T, and records an error if not.
func checkType[T any](r *tree.Report, path string, n *tree.Node) bool {
	err := n.YAML().Decode(new(T))
	if err == nil {
		return true
	}
	line, text := 0, ""
	if typed, ok := errors.AsType[*yaml.TypeError](err); ok && len(typed.Errors) > 0 {
		line, text = explainTypeError(typed.Errors[0])
	}
	place := n.Origin
	if line > 0 {
		place.Line, place.Column = line, 0
	}
	path = cmp.Or(pathAt(path, n, line), path)
	if strings.HasSuffix(path, ".permissions") {
		text = ": " + invalidModeMessage
	}
	r.Errorf(place, path, "invalid value in step%s", text)
	return false
}

// pathAt returns the key path of the innermost value that starts on the given line.
func pathAt(path string, n *tree.Node, line int) (found string) {
	if n.Origin.Line == line && line > 0 {
		found = path
	}
	for _, e := range n.Entries {
		found = cmp.Or(pathAt(path+"."+tree.SafeKey(e.Key), e.Value, line), found)
	}
	for i, item := range n.Items {
		found = cmp.Or(pathAt(fmt.Sprintf("%s[%d]", path, i), item, line), found)
	}
	return found
}

// explainTypeError converts a yaml.v3 message such as "line 3: cannot unmarshal !!str `abc` into []string" to a line
// number and an explanation that omits the value.
func explainTypeError(message string) (line int, text string) {
	line, message = tree.CutLineNumber(message)
	from := map[string]string{
		"!!str": "a string", "!!int": "an integer", "!!seq": "a list", "!!map": "a map", "!!bool": "a boolean",
	}
	into := ""
	switch t := afterLast(message, " into "); {
	case strings.HasPrefix(t, "[]"):
		into = "a list"
	case strings.HasPrefix(t, "map[") || strings.HasPrefix(t, "schema."):
		into = "a map"
	case strings.HasPrefix(t, "int") || strings.HasPrefix(t, "uint"):
		into = "an integer"
	case t == "bool":
		into = "true or false"
	}
	for tag, what := range from {
		if strings.Contains(message, "cannot unmarshal "+tag+" ") && into != "" {
			return line, ": must be " + into + ", got " + what
		}
	}
	return line, ""
}

// afterLast returns the text after the last sep, or "" if there is none. A quoted value earlier in s may also contain
// sep.
func afterLast(s, sep string) string {
	if i := strings.LastIndex(s, sep); i >= 0 {
		return s[i+len(sep):]
	}
	return ""
}

// CheckCloudInit warns about the entries of a cloud-init key that yip cannot decode. The other entries still apply.
func CheckCloudInit(r *tree.Report, e tree.Entry) {
	if e.Value.Kind == tree.Map {
		r.Warnf(e.Value.Origin, e.Key, "has no effect: must be a list, got %s", e.Value.TypeName())
	}
	for i, item := range entriesOf(e.Value) {
		path := fmt.Sprintf("%s[%d]", e.Key, i)
		if normalizeEntry(e.Key, item) == nil {
			origin, below, reason := explainInvalidEntry(e.Key, item)
			r.Warnf(origin, path+below, "%s; the entry is ignored", reason)
		} else if t := entryTypes[e.Key]; t != nil {
			warnIgnoredKeys(r, path, item, t)
		} else if e.Key == "ssh_authorized_keys" {
			checkKeys(r, path, item)
		}
	}
}

// CheckExpansion refuses a file whose top-level SSH keys, which yip copies to every user, expand beyond tree.MaxText.
func CheckExpansion(r *tree.Report, root *tree.Node) {
	const entryOverhead = 64 // bytes
	keys, size := root.Get("ssh_authorized_keys"), 0
	for _, key := range entriesOf(keys) {
		size += entryOverhead + len(key.Text)
	}
	if size*len(entriesOf(root.Get("users"))) > tree.MaxText {
		r.Errorf(keys.Origin, "ssh_authorized_keys", "exceeds %d MiB when copied to every user",
			tree.MaxText>>20)
	}
}

const invalidModeMessage = "must be an octal mode such as 0644"

// explainInvalidEntry explains why yip cannot decode an entry, by finding the key whose removal makes it valid.
func explainInvalidEntry(key string, item *tree.Node) (origin tree.Origin, below, reason string) {
	switch {
	case key == "runcmd" && item.Kind == tree.Map:
		return item.Origin, "", "contains a colon and a space, so YAML parses it as a map; put the whole " +
			"command in quotes"
	case key == "users" && item.Text == "default":
		return item.Origin, "", "Muster's image has no default user, so give each user a name, and groups: [admin] for sudo"
	case entryTypes[key] != nil && item.Kind != tree.Map:
		return item.Origin, "", "must be a map, got " + item.TypeName()
	}
	for _, left := range item.Entries {
		rest := &tree.Node{Kind: tree.Map, Origin: item.Origin}
		for _, e := range item.Entries {
			if e.Key != left.Key {
				rest.Set(e.Key, e.Origin, e.Value)
			}
		}
		if normalizeEntry(key, rest) == nil {
			continue
		}
		reason = "cannot be " + left.Value.TypeName()
		if left.Key == "permissions" {
			reason = invalidModeMessage
		}
		return left.Origin, "." + tree.SafeKey(left.Key), reason
	}
	return item.Origin, "", "has several values of the wrong type"
}

// checkStageName warns about a stage that never runs automatically.
func checkStageName(r *tree.Report, e tree.Entry) {
	if e.Value.IsZero() {
		return
	}
	if kind, known := KindOf(e.Key); known {
		if kind.When == "" {
			r.Warnf(e.Origin, "stages."+e.Key, "has no effect: %s", kind.Hint)
		}
		return
	}
	var running []string
	for _, kind := range Kinds {
		if kind.When != "" {
			running = append(running, kind.Names...)
		}
	}
	hint := ""
	if suggestion, ok := tree.Nearest(strings.TrimSuffix(strings.TrimSuffix(e.Key, ".before"), ".after"), running); ok {
		hint = "; did you mean " + suggestion + "?"
	}
	r.Warnf(e.Origin, "stages."+tree.SafeKey(e.Key), "unknown stage, which runs only with `muster config stages run`%s", hint)
}

// warnIgnoredKeys warns about every key under n that yip silently ignores because type t has no such field.
func warnIgnoredKeys(r *tree.Report, path string, n *tree.Node, t reflect.Type) {
	switch {
	case n.Kind == tree.Scalar && isYipTemplate(n.Text):
		if err := template.CheckText(n.Text); err != nil {
			r.Warnf(n.Origin, path, `is rendered as a template by yip, but %s; write {{"{{"}} for literal braces`, err)
		}
	case t.Kind() == reflect.Pointer:
		warnIgnoredKeys(r, path, n, t.Elem())
	case t.Kind() == reflect.Slice && n.Kind == tree.List:
		for i, item := range n.Items {
			warnIgnoredKeys(r, fmt.Sprintf("%s[%d]", path, i), item, t.Elem())
		}
	case t.Kind() == reflect.Map && n.Kind == tree.Map:
		for _, e := range n.Entries {
			warnIgnoredKeys(r, path+"."+tree.SafeKey(e.Key), e.Value, t.Elem())
		}
	case t.Kind() == reflect.Struct && n.Kind == tree.Map:
		fields := yamlFields(t)
		if t == reflect.TypeFor[schema.File]() && n.Get("permissions") == nil && !isK3sFile(n.Get("path")) {
			r.Warnf(n.Origin, path, "permissions is not set, so only root can read the file; use 0644 to make it "+
				"world-readable")
		}
		for _, e := range n.Entries {
			if e.Key == "ssh_authorized_keys" || (t == stepType && e.Key == "authorized_keys") {
				checkKeys(r, path+"."+e.Key, e.Value)
			}
			if e.Key == "url" && (t == downloadType || t == gitType) {
				WarnUnauthenticated(r, path+".url", e.Value)
			}
			if t == stepType && e.Key == "hostname" {
				if _, err := template.TryHostname(e.Value.Text); err != nil {
					r.Warnf(e.Value.Origin, path+".hostname", "has no effect: the value %s", err)
				}
			}
			if t == stepType && (e.Key == "packages" || e.Key == "package_pins") {
				r.Warnf(e.Origin, path+"."+e.Key, "has no effect: %s", BuildIntoImageHint)
			} else if t == entryTypes["write_files"] && e.Key == "defer" {
				continue // users are always created before files
			} else if e.Key == "owner_string" && n.Get("ownerstring") != nil {
				continue // normalizeFiles copied it to ownerstring
			} else if below, ok := fields[e.Key]; ok {
				warnIgnoredKeys(r, path+"."+e.Key, e.Value, below)
			} else if _, ofFile := yamlFields(reflect.TypeFor[schema.File]())[e.Key]; ofFile && t == stepType {
				r.Warnf(e.Origin, path+"."+e.Key, "has no effect here: it belongs in an entry under the step's files")
			} else if hint, listed := ignoredKeyHints[e.Key]; listed && t != stepType && fields[e.Key+"s"] == nil {
				r.Warnf(e.Origin, path+"."+e.Key, "has no effect: %s", hint)
			} else {
				r.WarnUnknownKey(path, e, slices.Sorted(maps.Keys(fields)))
			}
		}
	}
}

// WarnUnauthenticated warns if n is a URL whose protocol does not authenticate the server.
func WarnUnauthenticated(r *tree.Report, path string, n *tree.Node) {
	if n != nil && (fetch.IsPlainHTTP(n.Text) || strings.HasPrefix(n.Text, "git://")) {
		r.Warnf(n.Origin, path, "is fetched without TLS. An attacker who controls the network or DNS can replace the "+
			"content, which is used with root privileges. Use https")
	}
}

// isK3sFile reports whether a file belongs to K3s. Only root needs to read it, and it may contain registry credentials.
func isK3sFile(file *tree.Node) bool {
	return file != nil && (strings.HasPrefix(file.Text, "/etc/rancher/") || strings.HasPrefix(file.Text, "/var/lib/rancher/"))
}

var (
	stepType     = reflect.TypeFor[schema.Stage]()
	downloadType = reflect.TypeFor[schema.Download]()
	gitType      = reflect.TypeFor[schema.Git]()
	entryTypes   = map[string]reflect.Type{
		"users": reflect.TypeFor[cloudinit.User](), "write_files": reflect.TypeFor[cloudinit.File](),
	}
)

// ignoredKeyHints has hints for the fields of cloud-init's users and files that yip lacks.
var ignoredKeyHints = map[string]string{
	"append":            "files are overwritten on every boot; write the whole file, or a drop-in",
	"group":             "use owner: USER:GROUP",
	"hashed_passwd":     "use passwd, which accepts a hash",
	"plain_text_passwd": "use passwd, which also accepts plain text",
	"source":            "use a step's downloads to fetch a file",
	"ssh_import_id":     "use github:NAME in ssh_authorized_keys",
	"sudo":              "add the user to the admin group for sudo access",
	"userid":            "use uid",
}

// yamlFields returns the types of a struct's fields by YAML key.
func yamlFields(t reflect.Type) map[string]reflect.Type {
	fields := make(map[string]reflect.Type, t.NumField())
	for i := range t.NumField() {
		f := t.Field(i)
		name, _, _ := strings.Cut(f.Tag.Get("yaml"), ",")
		switch {
		case name == "":
			name = strings.ToLower(f.Name)
		case name == "-" || f.Tag.Get("deprecated") != "": // yip parses deprecated fields but ignores them
			continue
		}
		fields[name] = f.Type
	}
	return fields
}

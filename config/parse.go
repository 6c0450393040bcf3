package config

import (
	"bytes"
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/muster-edge/muster/config/tree"
)

// MaxSize limits the size of a file, in bytes. It matches Kairos's limit, far exceeds any real cloud-config, and is
// safe on a machine with 1 GB of memory.
const MaxSize = 2 << 20

// parse parses one file into a map. It validates the encoding, header and YAML syntax; decode validates the keys. It
// returns nil if the whole file is rejected.
func parse(name string, data []byte, r *tree.Report) *tree.Node {
	if problem := checkEncoding(data); problem != "" {
		r.Errorf(Origin{File: name}, "", "%s", problem)
		return nil
	}
	if problem := checkHeader(data); problem != "" {
		if stages, _ := parseStagesOnly(name, data); stages != nil {
			problem += "; without this header, only the file's stages are applied"
		}
		r.Errorf(Origin{File: name, Line: 1, Column: 1}, "", "%s", problem)
		return nil
	}
	return parseBody(name, data, r)
}

// CheckFormat validates a file's size, encoding and header, but not its keys. It returns a message with a remedy, or ""
// if they are valid.
func CheckFormat(data []byte) string { return cmp.Or(checkEncoding(data), checkHeader(data)) }

// checkEncoding returns a message if the file's size or encoding is invalid, and "" otherwise.
func checkEncoding(data []byte) string {
	switch {
	case len(data) > MaxSize:
		return fmt.Sprintf("the file exceeds the limit of %d bytes", MaxSize)
	case len(bytes.TrimSpace(bytes.TrimPrefix(data, byteOrderMark))) == 0:
		return "the file is empty; the first line must be #cloud-config"
	case bytes.HasPrefix(data, []byte("\x1f\x8b")):
		return "the file is compressed; decompress it first"
	case bytes.HasPrefix(data, []byte("\xff\xfe")) || bytes.HasPrefix(data, []byte("\xfe\xff")):
		return "the file is UTF-16 (PowerShell's default); save it as UTF-8"
	case !utf8.Valid(data):
		return fmt.Sprintf("invalid UTF-8 on line %d; save the file as UTF-8",
			1+bytes.Count(validUTF8Prefix(data), []byte("\n")))
	case !bytes.Contains(data, []byte("\n")) && bytes.Contains(bytes.TrimSpace(data), []byte("\r")):
		return "the file has CR line endings; save it with Unix (LF) line endings"
	}
	return ""
}

// validUTF8Prefix returns data up to the first invalid UTF-8 byte.
func validUTF8Prefix(data []byte) []byte {
	rest := data
	for len(rest) > 0 {
		r, size := utf8.DecodeRune(rest)
		if r == utf8.RuneError && size == 1 {
			break
		}
		rest = rest[size:]
	}
	return data[:len(data)-len(rest)]
}

// parseBody parses a file without checking its header.
func parseBody(name string, data []byte, r *tree.Report) *tree.Node {
	file := Origin{File: name}
	root := tree.Read(name, data, r)
	switch {
	case root == nil:
		return nil
	case root.Kind == tree.Null:
		r.Errorf(file, "", "the file contains only a header")
		return nil
	case root.Kind != tree.Map:
		r.Errorf(root.Origin, "", `the file must be a map of blocks such as "p2p:", got %s`, root.TypeName())
		return nil
	}
	return normalize(expandDots(root, r))
}

// normalize converts the alternative forms of users and files to those that yip decodes. It modifies root.
func normalize(root *tree.Node) *tree.Node {
	normalizeUserKeys(root.Get("users"))
	normalizeStepUsers(root)
	normalizeFiles(root)
	return withDefaultUser(root)
}

// withDefaultUser converts cloud-init's default user (the top-level user, password and ssh_authorized_keys) into an
// entry of users. Proxmox and other hypervisors generate this form (terraform-provider-proxmox#603).
func withDefaultUser(root *tree.Node) *tree.Node {
	name, users := root.Get("user"), root.Get("users")
	isDefault := func(item *tree.Node) bool { return item.Text == "default" }
	wantsDefault := users == nil || (users.Kind == tree.List && slices.ContainsFunc(users.Items, isDefault))
	if !name.Is(tree.Scalar) || !wantsDefault {
		return root
	}
	user := &tree.Node{Kind: tree.Map, Origin: name.Origin}
	user.Set("name", name.Origin, name)
	user.Set("groups", name.Origin, &tree.Node{Kind: tree.List, Origin: name.Origin, Items: []*tree.Node{
		{Kind: tree.Scalar, Origin: name.Origin, Tag: "!!str", Text: "admin"}, // cloud-init's default user has sudo
	}})
	out := &tree.Node{Kind: tree.Map, Origin: root.Origin}
	for _, e := range root.Entries {
		switch e.Key {
		case "user", "users":
		case "password":
			user.Set("passwd", e.Origin, e.Value)
		case "ssh_authorized_keys":
			user.Set(e.Key, e.Origin, e.Value)
		case "chpasswd":
			if expire := e.Value.Get("expire"); len(e.Value.Entries) != 1 || expire == nil || !expire.IsZero() {
				out.Set(e.Key, e.Origin, e.Value)
			}
		default:
			out.Set(e.Key, e.Origin, e.Value)
		}
	}
	all := &tree.Node{Kind: tree.List, Origin: name.Origin, Items: []*tree.Node{user}}
	if users != nil {
		all.Items = append(all.Items, slices.DeleteFunc(users.Items, isDefault)...)
	}
	out.Set("users", name.Origin, all)
	return out
}

// normalizeUserKeys replaces hyphens with underscores in the keys of users. Unlike yip, cloud-init also accepts
// ssh-authorized-keys (virtlet#460).
func normalizeUserKeys(users *tree.Node) {
	if users == nil {
		return
	}
	for i, user := range users.Items {
		if user.Kind == tree.Map {
			plain := &tree.Node{Kind: tree.Map, Origin: user.Origin}
			for _, e := range user.Entries {
				plain.Set(strings.ReplaceAll(e.Key, "-", "_"), e.Origin, e.Value)
			}
			users.Items[i] = plain
		}
	}
}

// normalizeStepUsers converts a step's users from a list, the top-level form, to a map. yip rejects a list, and with it
// all stages of the file (kairos#1963).
func normalizeStepUsers(root *tree.Node) {
	for _, step := range allSteps(root) {
		list := step.Get("users")
		if !list.Is(tree.List) {
			continue
		}
		users := &tree.Node{Kind: tree.Map, Origin: list.Origin}
		for _, user := range list.Items {
			if name := user.Get("name"); name.Is(tree.Scalar) && users.Get(name.Text) == nil {
				users.Set(name.Text, user.Origin, user)
			}
		}
		if len(users.Entries) == len(list.Items) {
			step.Set("users", list.Origin, users)
		}
	}
}

// allSteps returns the steps of all stages in a file.
func allSteps(root *tree.Node) (steps []*tree.Node) {
	if stages := root.Get("stages"); stages != nil {
		for _, stage := range stages.Entries {
			steps = append(steps, stage.Value.Items...)
		}
	}
	return steps
}

// modePattern matches a file mode with an optional octal prefix.
var modePattern = regexp.MustCompile(`^(0?o?)([0-9]{3,4})$`)

// normalizeFiles normalizes the owner key of files and converts modes to octal integers. In YAML, "0600" is a string,
// which makes yip reject all stages of the file, and 600 is decimal (elemental-toolkit#2429, kairos#4698).
func normalizeFiles(root *tree.Node) {
	lists := []*tree.Node{root.Get("write_files")}
	for _, step := range allSteps(root) {
		lists = append(lists, step.Get("files"), step.Get("directories"), step.Get("downloads"))
	}
	for _, list := range lists {
		if list == nil {
			continue
		}
		for _, item := range list.Items {
			if n := item.Get("owner_string"); n != nil { // Kairos documents this spelling; yip reads the other
				item.Set("ownerstring", n.Origin, n)
			}
			if n := item.Get("permissions"); n.Is(tree.Scalar) {
				if value, ok := parseMode(n.Text); ok {
					item.Set("permissions", n.Origin, &tree.Node{
						Kind: tree.Scalar, Origin: n.Origin, Tag: "!!int", Text: fmt.Sprintf("0%o", value),
					})
				}
			}
		}
	}
}

// parseMode parses a file mode. ok is false if text is not one.
func parseMode(text string) (value uint64, ok bool) {
	written := modePattern.FindStringSubmatch(text)
	if written == nil {
		return 0, false
	}
	value, err := strconv.ParseUint(written[2], 8, 32)
	isOctal := written[1] != "" || (err == nil && isPlausibleMode(value))
	if decimal, _ := strconv.ParseUint(written[2], 10, 32); !isOctal && isPlausibleMode(decimal) {
		return decimal, true
	}
	return value, err == nil
}

// isPlausibleMode reports whether the owner can read the file, and the group and others have no permissions that the
// owner lacks. It tells decimal from octal modes: YAML generators write 0644 as 420, and nobody means the mode 0420.
func isPlausibleMode(mode uint64) bool {
	owner, group, others := mode>>6&7, mode>>3&7, mode&7
	narrowing := group&^owner == 0 && others&^group == 0
	return mode <= 0o7777 && owner&4 != 0 && narrowing
}

// expandDots expands dotted keys of Muster's blocks, such as p2p.vpn.create: false. Keys inside foreign blocks, such as
// sysctl names, keep their dots.
func expandDots(root *tree.Node, r *tree.Report) *tree.Node {
	out := &tree.Node{Kind: tree.Map, Origin: root.Origin}
	for _, e := range root.Entries {
		first, rest, dotted := strings.Cut(e.Key, ".")
		branch := keyTree.children[first]
		inForeignBlock := dotted && slices.Contains(foreignBlocks, first)
		switch {
		case branch == nil:
			path := []string{e.Key}
			if inForeignBlock && strings.Count(e.Key, ".") < tree.MaxDepth {
				path = strings.Split(e.Key, ".")
			} else if dotted && first == "stages" { // the name of a stage may have dots
				path = []string{first, rest}
			}
			if taken := out.Insert(path, e.Origin, e.Value); taken != nil {
				r.Errorf(e.Origin, tree.SafeKey(e.Key), "duplicate key; merge it with the one on line %d", taken.Line)
			}
		case dotted:
			placeDotted(out, []string{first}, branch, rest, e, r)
		default:
			placeDotted(out, nil, keyTree, first, e, r)
		}
	}
	return out
}

// placeDotted inserts an entry under prefix, whose key tree node is branch, and recurses if the value is a map.
func placeDotted(out *tree.Node, prefix []string, branch *keyNode, key string, e tree.Entry, r *tree.Report) {
	path := append(prefix[:len(prefix):len(prefix)], splitKey(branch, key)...)
	at := keyTree.find(path)
	value := e.Value
	if at != nil && len(at.children) > 0 && value.Kind == tree.Map {
		if taken := out.Insert(path, e.Origin, &tree.Node{Kind: tree.Map, Origin: value.Origin}); taken != nil {
			r.Errorf(e.Origin, tree.SafeKey(strings.Join(path, ".")), "duplicate key; merge it with the one on line %d",
				taken.Line)
			return
		}
		for _, inner := range value.Entries {
			placeDotted(out, path, at, inner.Key, inner, r)
		}
		return
	}
	if taken := out.Insert(path, e.Origin, value); taken != nil {
		r.Errorf(e.Origin, tree.SafeKey(strings.Join(path, ".")), "duplicate key; merge it with the one on line %d", taken.Line)
	}
}

// splitKey splits a dotted key as far as the key tree has children. The remainder is a free-form map key, or an unknown
// key that decode reports.
func splitKey(at *keyNode, key string) []string {
	var path []string
	for at != nil && len(at.children) > 0 {
		first, rest, _ := strings.Cut(key, ".")
		if _, whole := at.children[key]; whole || first == "" || rest == "" {
			break
		}
		path, at, key = append(path, first), at.children[first], rest
	}
	onlyEnable := at != nil && at.children["enable"] != nil && at.children["enabled"] == nil
	if key == "enabled" && onlyEnable {
		key = "enable" // newer Kairos documentation uses "enabled"
	}
	return append(path, key)
}

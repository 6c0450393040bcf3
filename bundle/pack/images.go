package pack

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/muster-edge/muster/bundle"
	"github.com/muster-edge/muster/internal/sanitize"
)

// workloadImages returns the normalized names of the images that an object certainly runs.
func workloadImages(o object) (names []string, _ error) {
	if o.isCRD() { // a schema's defaults and examples start no pod
		return nil, nil
	}
	for _, text := range podImages(o.fields) {
		switch name, err := bundle.NormalizeName(text); {
		case err == nil:
			names = append(names, name)
		case !o.isCustom(): // policies and workflows have patterns and variables in place of names
			return nil, fmt.Errorf("%s: %w", o, err)
		}
	}
	// Operators conventionally take their operand from these keys. They may also mean something else, so only a name
	// with a tag or digest counts.
	for _, key := range []string{"image", "imageName"} {
		text := stringAt(o.fields, "spec", key)
		if name, err := bundle.NormalizeName(text); err == nil && hasTag(text) {
			names = append(names, name)
		}
	}
	return names, nil
}

// hasTag reports whether an image's name has a tag or a digest.
func hasTag(name string) bool { return strings.Contains(path.Base(name), ":") }

// podImages returns the images of the containers and image volumes at any depth, because custom resources embed pod
// templates too.
func podImages(value any) (names []string) {
	switch value := value.(type) {
	case []any:
		for _, item := range value {
			names = append(names, podImages(item)...)
		}
	case map[string]any:
		for key, child := range value {
			items, _ := child.([]any)
			for _, item := range items {
				switch key {
				case "containers", "initContainers", "ephemeralContainers":
					names = append(names, stringAt(item, "image"))
				case "volumes":
					names = append(names, stringAt(item, "image", "reference"))
				}
			}
			names = append(names, podImages(child)...)
		}
	}
	return slices.DeleteFunc(names, func(name string) bool { return name == "" })
}

// candidates holds the strings of an object that look like images: for each normalized name, the key, flag or variable
// that has it. A false candidate costs the user one line in bundle.yaml, and a missed image fails at the site, so the
// rules are generous.
type candidates map[string]string

// findCandidates searches an object. It leaves out Secrets, because candidates are printed.
func findCandidates(o object) candidates {
	c := candidates{}
	switch {
	case o.isCRD():
		c.searchDefaults(o.fields, "")
	case o.kind() != "Secret":
		c.search(o.fields, label{})
	}
	return c
}

// label is what an object says about the meaning of a value.
type label struct {
	key         string // the key, flag or variable that has the value
	aboutImages bool   // that key or an enclosing one mentions images
}

// child returns the label of a value that is nested under key.
func (l label) child(key string) label {
	return label{key, l.aboutImages || strings.Contains(strings.ToLower(key), "image")}
}

// imageKey matches the keys whose value is normally one image: "image", "--helper-image", "imageName".
var imageKey = regexp.MustCompile(`(?i)image([_.-]?name)?$`)

// searchDefaults searches the default values in a CRD's schema. The rest is documentation.
func (c candidates) searchDefaults(value any, property string) {
	switch value := value.(type) {
	case []any:
		for _, item := range value {
			c.searchDefaults(item, property)
		}
	case map[string]any:
		c.search(value["default"], label{}.child(property))
		for _, key := range slices.Sorted(maps.Keys(value)) {
			c.searchDefaults(value[key], key)
		}
	}
}

func (c candidates) search(value any, l label) {
	switch value := value.(type) {
	case string:
		c.searchString(value, l)
	case []any:
		next := l
		for _, item := range value {
			c.search(item, next)
			next = l
			if isFlag(stringAt(item)) {
				next = l.child(stringAt(item))
			}
		}
	case map[string]any:
		isJoined := c.add(joinImage(value, l), l.key)
		for _, key := range slices.Sorted(maps.Keys(value)) {
			switch {
			case key == "image" && isJoined:
			case key == "value": // as in an environment variable
				c.search(value[key], l.child(cmp.Or(stringAt(value, "name"), key)))
			default:
				c.search(value[key], l.child(key))
			}
		}
	}
}

func isFlag(word string) bool {
	return strings.HasPrefix(word, "-") && !strings.ContainsAny(word, "= \n")
}

// joinImage returns the image that a mapping gives in parts, such as {repository: postgres, tag: 18}, or "".
func joinImage(fields map[string]any, l label) string {
	name := path.Join(stringAt(fields, "repository"), stringAt(fields, "image"))
	tag := fields["tag"]
	if imageKey.MatchString(l.key) {
		name = cmp.Or(name, stringAt(fields, "name"))
	}
	if tag == nil && (l.aboutImages || fields["image"] != nil) {
		tag = fields["version"]
	}
	if name == "" {
		return ""
	}
	name = path.Join(stringAt(fields, "registry"), name)
	switch {
	case stringAt(fields, "digest") != "":
		return name + "@" + stringAt(fields, "digest")
	case tag != nil && tag != "":
		return fmt.Sprintf("%s:%v", name, tag)
	case imageKey.MatchString(l.key):
		return name
	}
	return ""
}

// wordSyntax matches more than the characters of an image's name, so that no part of a URL, a path or a variable
// passes for one.
var wordSyntax = regexp.MustCompile(`[\w$%/.-][\w$%/.:@+-]*`)

// searchString searches an embedded YAML or JSON file, or else the words of a command line, a list or any other text.
func (c candidates) searchString(text string, l label) {
	if strings.Contains(text, "\n") || strings.HasPrefix(text, "{") {
		if documents, _ := parseObjects([]byte(text)); len(documents) > 0 {
			for _, document := range documents {
				c.search(document.fields, l)
			}
			return
		}
	}
	previous := ""
	end := 0
	for _, at := range wordSyntax.FindAllStringIndex(text, -1) {
		word := text[at[0]:at[1]]
		gap := strings.Trim(text[end:at[0]], ` "'`)
		isAssigned := gap == "=" || gap == ":"
		followsKey := gap == "" && (isFlag(previous) || strings.HasSuffix(previous, ":"))
		own := l
		isValue := word == strings.TrimSpace(text)
		if isAssigned || followsKey {
			own = l.child(strings.TrimSuffix(previous, ":"))
			isValue = true
		}
		if name := strings.TrimRight(word, ".:"); looksLikeImage(name, own, isValue) {
			if l.aboutImages { // name the variable, not the "4.2" of "4.2=broker:4.2"
				own = l
			}
			c.add(name, own.key)
		}
		previous = word
		end = at[1]
	}
}

// maxNameLength exceeds the length of any name with a tag and a digest. Longer words are encoded data.
const maxNameLength = 600

// notAnImage matches values that are valid names: switches, numbers, addresses and the names of files.
var notAnImage = regexp.MustCompile(
	`^(true|false|null|none|auto|[\d.:/]+|.*\.(png|jpe?g|gif|svg|ico|webp|iso|img|qcow2))$`)

// looksLikeImage reports whether a word may be meant as an image. isValue is true if it is the whole value of l.key.
func looksLikeImage(word string, l label, isValue bool) bool {
	switch {
	case len(word) > maxNameLength, notAnImage.MatchString(word):
		return false
	case !hasTag(word):
		return isValue && imageKey.MatchString(l.key)
	}
	return l.aboutImages || strings.ContainsAny(word, "/@") // "postgres:5432" is more often an address
}

// add records a candidate, and reports whether text is a valid name.
func (c candidates) add(text, key string) bool {
	name, err := bundle.NormalizeName(text)
	if err == nil && c[name] == "" {
		c[name] = sanitize.Line(sanitize.Truncate(key))
	}
	return err == nil
}

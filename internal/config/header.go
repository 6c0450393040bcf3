package config

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-edge/muster/internal/config/tree"
)

// Headers are the first comments that make a YAML file a configuration: cloud-init's own and the two that Kairos adds.
var Headers = []string{"#cloud-config", "#kairos-config", "#node-config"}

// maxHeaderLines is how far down the header may stand, behind comments and blank lines; Kairos's number.
const maxHeaderLines = 10

// byteOrderMark is what some editors put in front of UTF-8.
var byteOrderMark = []byte("\xef\xbb\xbf")

// unsupportedFormats are what cloud-init takes beside a cloud-config, by how it begins, and what to do here.
var unsupportedFormats = []struct{ start, instead string }{
	{"#!", "this is a script: its lines go under runcmd"},
	{"#include", "config_url names another configuration"},
	{"Content-Type:", "this is a MIME message: write its parts as one configuration"},
	{"MIME-Version:", "this is a MIME message: write its parts as one configuration"},
}

// HasHeader reports whether data starts as a configuration does.
func HasHeader(data []byte) bool {
	return checkHeader(data) == ""
}

// checkHeader says what is wrong with the header, or nothing.
func checkHeader(data []byte) string {
	const want = "the first line must be #cloud-config"
	near := want
	data = bytes.TrimPrefix(data, byteOrderMark)
	for _, other := range unsupportedFormats {
		if bytes.HasPrefix(data, []byte(other.start)) {
			near = want + "; " + other.instead
		}
	}
	for number := 1; number <= maxHeaderLines && len(data) > 0; number++ {
		var line []byte
		line, data, _ = bytes.Cut(data, []byte("\n"))
		text := strings.TrimRight(string(line[:min(len(line), 200)]), " \t\r")
		switch {
		case slices.Contains(Headers, text):
			return ""
		case text == "":
		case !strings.HasPrefix(text, "#"):
			return near
		default:
			if suggestion, ok := suggestHeader(text); ok && near == want {
				near = fmt.Sprintf("%s; line %d is near it: write %s exactly", want, number, suggestion)
			}
		}
	}
	return near
}

func suggestHeader(text string) (string, bool) {
	plain := "#" + strings.Join(strings.FieldsFunc(strings.ToLower(text), func(r rune) bool {
		return r == '#' || r == ' ' || r == ':'
	}), "-")
	return tree.Nearest(plain, Headers)
}

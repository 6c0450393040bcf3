package config

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-edge/muster/config/tree"
)

// Headers are the leading comments that mark a YAML file as a configuration: cloud-init's, and two that Kairos adds.
var Headers = []string{"#cloud-config", "#kairos-config", "#node-config"}

// maxHeaderLines is the last line on which the header may appear, after comments and blank lines. It matches Kairos.
const maxHeaderLines = 10

// byteOrderMark is the UTF-8 BOM, which some editors write.
var byteOrderMark = []byte("\xef\xbb\xbf")

// unsupportedFormats lists the prefixes of cloud-init's other user-data formats, each with a hint for the user.
var unsupportedFormats = []struct{ start, instead string }{
	{"#!", "scripts are not supported, so move the commands to runcmd"},
	{"#include", "use config_url to include another configuration"},
	{"Content-Type:", "MIME messages are not supported, so merge the parts into one file"},
	{"MIME-Version:", "MIME messages are not supported, so merge the parts into one file"},
}

// HasHeader reports whether data starts with a configuration header.
func HasHeader(data []byte) bool {
	return checkHeader(data) == ""
}

// checkHeader returns a message if the header is missing or wrong, and "" otherwise.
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
				near = fmt.Sprintf("%s; line %d is similar, but must be exactly %s", want, number, suggestion)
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

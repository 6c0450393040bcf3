package pairing

import (
	"crypto/rand"
	_ "embed"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"golang.org/x/crypto/argon2"
	"rsc.io/qr"

	"github.com/muster-edge/muster/internal/typo"
)

//go:embed english.txt
var english string

var wordList = strings.Fields(english)

const (
	wordCount = 6
	// maxCodeLen is the capacity of a version 2 QR code in characters, so that the QR code fits on a console. One
	// random code in 300 is longer.
	maxCodeLen = 47
	// uniquePrefixLen is the number of letters that identify a word.
	uniquePrefixLen = 4
)

// Code is a pairing code: six secret words that a machine displays and a user types.
type Code []string

func newCode() Code {
	for {
		var random [2 * wordCount]byte
		rand.Read(random[:])
		words := make(Code, wordCount)
		for i := range words {
			words[i] = wordList[int(binary.BigEndian.Uint16(random[2*i:]))%len(wordList)]
		}
		if len(words.String()) <= maxCodeLen {
			return words
		}
	}
}

// ParseCode parses a typed pairing code. It ignores case, accepts spaces, commas or dashes as separators, and accepts
// the first four letters of a word. The error names an unknown word and suggests the closest match.
func ParseCode(input string) (Code, error) {
	words := Code(strings.FieldsFunc(strings.ToLower(input), func(r rune) bool { return !unicode.IsLetter(r) }))
	if len(words) != wordCount {
		return nil, fmt.Errorf("the pairing code has %d words, expected %d", len(words), wordCount)
	}
	for i, word := range words {
		index := slices.IndexFunc(wordList, func(w string) bool {
			return w == word || (len(word) >= uniquePrefixLen && strings.HasPrefix(w, word))
		})
		if index < 0 {
			return nil, unknownWordError(i, word)
		}
		words[i] = wordList[index]
	}
	return words, nil
}

func unknownWordError(i int, word string) error {
	if len(word) > 2*len("abstract") { // may be a token, so do not echo it
		return fmt.Errorf("word %d is not a valid pairing word", i+1)
	}
	nearest := slices.MinFunc(wordList, func(a, b string) int { return typoScore(word, a) - typoScore(word, b) })
	return fmt.Errorf("word %d, %q, is not a valid pairing word; did you mean %q?", i+1, word, nearest)
}

// typoScore returns the edit distance weighted for typos, which rarely affect the first letter.
func typoScore(input, word string) int {
	d := 2 * typo.Distance(input, word)
	if input[0] != word[0] {
		d++
	}
	return d
}

func (w Code) String() string { return strings.Join(w, " ") }

// argonMemory is Argon2id's memory cost in KiB; tests lower it. The parameters are the second recommendation of RFC
// 9106 §4, for machines with little memory.
var argonMemory uint32 = 64 << 10

// key derives the proof key from the code.
func (w Code) key(salt []byte) []byte {
	return argon2.IDKey([]byte(w.String()), salt, 3, argonMemory, 4, 32)
}

// QR returns the code as a QR code of 33 columns and 17 lines, for a console with light text on a dark background.
func (w Code) QR() string {
	code, err := qr.Encode(strings.ToUpper(w.String()), qr.L) // upper case encodes more compactly
	if err != nil {
		panic("pairing: encode QR code: " + err.Error()) // 2953 characters fit
	}
	const margin = 4 // many cameras need this quiet zone
	var out strings.Builder
	for y := -margin; y < code.Size+margin; y += 2 {
		for x := -margin; x < code.Size+margin; x++ {
			switch upper, lower := code.Black(x, y), code.Black(x, y+1); {
			case upper && lower:
				out.WriteRune(' ')
			case upper:
				out.WriteRune('▄')
			case lower:
				out.WriteRune('▀')
			default:
				out.WriteRune('█')
			}
		}
		out.WriteByte('\n')
	}
	return out.String()
}

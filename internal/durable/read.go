package durable

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
)

// ReadFileLimit reads a whole file. It returns a [*CorruptError] if the file is larger than limit bytes, because no
// writer produces such a file.
func ReadFileLimit(path string, limit int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, limit+1))
	if err == nil && int64(len(b)) > limit {
		return nil, &CorruptError{File: path, Reason: fmt.Sprintf("larger than %d bytes", limit)}
	}
	return b, err
}

// ReadJSON decodes a file into value. If the file is missing, it leaves value unchanged and returns an error that
// wraps [os.ErrNotExist].
func ReadJSON(path string, value any) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(text, value)
}

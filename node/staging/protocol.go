package staging

import (
	"bytes"
	"encoding/json"
	"fmt"

	"github.com/muster-edge/muster/upgrade/image"
)

// operation is what a worker does. Each one has a method of [Client], which defines the type of its result.
type operation string

const (
	opStage       operation = "stage"
	opStageTarget operation = "stage-target"
	opResolveTag  operation = "resolve-tag"
	opResolve     operation = "resolve"
	opImportUSB   operation = "import-usb"

	opStageApplication operation = "stage-application"
)

// request is the worker's input. Its values may come from the ledger, so it must never carry a key or anything else
// that could weaken the machine's [Policy].
type request struct {
	Operation operation `json:"operation"`
	Source    string    `json:"source,omitempty"`
	// Rate limits the pull, in bytes per second. Zero is no limit.
	Rate int64 `json:"rate,omitempty"`
	// CatchUp is as in [Client.Stage].
	CatchUp bool `json:"catch_up,omitempty"`
	// Bundle is the digest of the bundle at Source, and Seed is as in [Client.StageApplication].
	Bundle string `json:"bundle,omitempty"`
	Seed   bool   `json:"seed,omitempty"`
}

// message is one line of the worker's output, and has one field set. The last one has Result or Error.
type message struct {
	Progress *image.Progress `json:"progress,omitempty"`
	Warning  string          `json:"warning,omitempty"`
	Result   json.RawMessage `json:"result,omitempty"`
	Error    *workerError    `json:"error,omitempty"`
}

func (m message) isFinal() bool { return m.Result != nil || m.Error != nil }

func decodeRequest(line []byte) (r request, err error) {
	decoder := json.NewDecoder(bytes.NewReader(line))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&r); err != nil {
		return request{}, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	if r.Rate < 0 {
		return request{}, fmt.Errorf("%w: negative rate limit", ErrInvalid)
	}
	return r, nil
}

func decodeMessage(line []byte) (m message, err error) {
	if err := json.Unmarshal(line, &m); err != nil {
		return message{}, fmt.Errorf("%w: %w", ErrProtocol, err)
	}
	return m, nil
}

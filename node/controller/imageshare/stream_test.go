package imageshare

import (
	"bufio"

	"github.com/muster-edge/muster/internal/wire"
)

// hear reads a request.
func hear(s Stream) (r request, err error) { return r, hearInto(s, &r) }

func hearInto(s Stream, v any) error { return wire.ReadMessage(bufio.NewReader(s), maxMessage, v) }

func say(s Stream, v any) error { return wire.WriteMessage(s, v) }

func write(s Stream, b []byte) error {
	_, err := s.Write(b)
	return err
}

package imageshare

import (
	"bufio"

	"github.com/muster-edge/muster/internal/wire"
)

func readRequest(s Stream) (r request, err error) { return r, readMessage(s, &r) }

func readMessage(s Stream, v any) error {
	return wire.ReadMessage(bufio.NewReader(s), maxMessageSize, v)
}

func writeMessage(s Stream, v any) error { return wire.WriteMessage(s, v) }

func write(s Stream, b []byte) error {
	_, err := s.Write(b)
	return err
}

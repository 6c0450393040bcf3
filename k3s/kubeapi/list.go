package kubeapi

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Media types for [Each] and [List].
const (
	WholeObjects = "application/json"
	OnlyMetadata = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
)

var errNotAList = errors.New("the response is not a list")

// maxListSize limits the JSON that [List] holds, in bytes.
const maxListSize = 4 * MaxObjectSize

// List returns the objects that [Each] yields, and fails if they exceed 64 MiB in all. Use Each where a tenant can add
// objects, and must not be able to cause that error.
func List[T any](ctx context.Context, c *Client, path, labelSelector, accept string) (all []T, err error) {
	var size int
	var itemErr error
	err = Each(ctx, c, path, labelSelector, accept, func(text json.RawMessage) {
		if size += len(text); size > maxListSize {
			itemErr = fmt.Errorf("its objects exceed %d MiB; delete some", maxListSize>>20)
		}
		if itemErr == nil {
			var item T
			itemErr = Decode(text, &item)
			all = append(all, item)
		}
	})
	if err != nil {
		return nil, err
	}
	if itemErr != nil {
		return nil, fmt.Errorf("read %s: %w", path, itemErr)
	}
	return all, nil
}

// Each calls do for every object of a collection that matches a label selector. path may have a query, such as a field
// selector. Objects are decoded as by [Decode].
//
// It reads the list in pages and holds one object at a time, so only [MaxObjectSize] limits it. do runs within the
// timeout of the page's request. After an error, do has seen only a part of the list.
func Each[T any](ctx context.Context, c *Client, path, labelSelector, accept string, do func(T)) error {
	path, rawQuery, _ := strings.Cut(path, "?")
	query, err := url.ParseQuery(rawQuery)
	if err != nil {
		return err
	}
	query.Set("limit", "100")
	if labelSelector != "" {
		query.Set("labelSelector", labelSelector)
	}
	for {
		body, err := c.open(ctx, http.MethodGet, path+"?"+query.Encode(), http.Header{"Accept": {accept}}, nil)
		if err != nil {
			return err
		}
		page, err := decodePage(body, do)
		body.Close()
		if err != nil {
			return fmt.Errorf("read %s: %w", path, err)
		}
		if page.Continue == "" {
			return nil
		}
		query.Set("continue", page.Continue)
	}
}

// decodePage calls do for each item of one page, and returns the page's metadata.
func decodePage[T any](body io.Reader, do func(T)) (page metav1.ListMeta, err error) {
	s := &stream{body: body}
	s.Decoder = json.NewDecoder(s)
	if err := s.expect('{'); err != nil {
		return page, err
	}
	for s.More() {
		key, err := s.Token()
		if err != nil {
			return page, err
		}
		switch key {
		case "metadata":
			err = s.Decode(&page)
		case "items":
			err = decodeItems(s, do)
		default:
			err = s.Decode(new(json.RawMessage))
		}
		if err != nil {
			return page, err
		}
	}
	return page, s.expect('}')
}

func decodeItems[T any](s *stream, do func(T)) error {
	switch start, err := s.Token(); {
	case err != nil, start == nil: // an empty list of metadata is null
		return err
	case start != json.Delim('['):
		return errNotAList
	}
	s.take()
	for s.More() {
		var item T
		err := s.Decode(&item)
		text := s.take()
		if err = retryTimes(err, text, &item); err != nil {
			var o struct {
				Metadata struct{ Namespace, Name string }
			}
			if json.Unmarshal(text, &o) == nil {
				return fmt.Errorf("object %q: %w", strings.TrimPrefix(o.Metadata.Namespace+"/"+o.Metadata.Name, "/"), err)
			}
			return err
		}
		do(item)
	}
	return s.expect(']')
}

// stream decodes a response, and keeps the text of the current item for a second attempt. Decoding each item through a
// [json.RawMessage] would scan it twice as often.
type stream struct {
	*json.Decoder

	body  io.Reader
	text  bytes.Buffer // read from body, and not taken yet
	taken int64        // the offset in body at which text begins
}

// Read supplies the decoder, which reads only while its current value is incomplete.
func (s *stream) Read(p []byte) (int, error) {
	room := MaxObjectSize - s.text.Len()
	if room <= 0 {
		return 0, ErrTooLarge
	}
	n, err := s.body.Read(p[:min(len(p), room)])
	s.text.Write(p[:n])
	return n, err
}

// take returns the text that was decoded since the last call. It is valid until the decoder is used again.
func (s *stream) take() []byte {
	text := s.text.Next(int(s.InputOffset() - s.taken))
	s.taken = s.InputOffset()
	return bytes.TrimLeft(text, ", \t\r\n")
}

// expect consumes a delimiter. It also returns the error that made [json.Decoder.More] report false.
func (s *stream) expect(want json.Delim) error {
	token, err := s.Token()
	if err == nil && token != want {
		return errNotAList
	}
	return err
}

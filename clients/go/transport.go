package revolve

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync/atomic"
)

const maxResponseBytes = 64 << 20

// send makes one attempt at one node.
func (c *Client) send(ctx context.Context, server string, request Request, result any) error {
	token, err := c.currentToken()
	if err != nil {
		return err
	}
	err = c.sendWithToken(ctx, server, token, request, result)
	if asError(err).Status == http.StatusUnauthorized {
		// A long poll can outlast its token, which is revoked once it has been replaced.
		if current, readErr := c.currentToken(); readErr == nil && current != token {
			return c.sendWithToken(ctx, server, current, request, result)
		}
	}
	return err
}

func (c *Client) currentToken() (string, error) {
	token, err := c.options.readToken(*cmp.Or(c.lastToken.Load(), new(string)))
	if err == nil {
		c.lastToken.Store(&token)
	}
	return token, err
}

func (c *Client) sendWithToken(ctx context.Context, server, token string, request Request, result any) error {
	attempt, cancel := context.WithTimeout(ctx, cmp.Or(request.Timeout, c.options.Timeout))
	defer cancel()
	var wasConnected atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { wasConnected.Store(true) }}
	message, err := c.newHTTPRequest(httptrace.WithClientTrace(attempt, trace), server, token, request)
	if err != nil {
		return err
	}
	var body []byte
	response, err := c.http.Do(message)
	if err == nil {
		defer response.Body.Close()
		body, err = io.ReadAll(io.LimitReader(response.Body, maxResponseBytes))
	}
	switch {
	case err != nil && ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		return connectionError(server, err, wasConnected.Load())
	case response.StatusCode/100 != 2:
		return parseProblem(server, response, body)
	case result == nil && (len(body) == 0 || json.Valid(body)), json.Unmarshal(body, result) == nil:
		return nil
	}
	// The decoder's message is left out, because it can quote the body.
	return &Error{
		Code:    CodeUnexpectedResponse,
		Message: fmt.Sprintf("the response of `%s` is not that of a Revolve node", server),
		Remedy:  "check REVOLVE_ADDR",
		Status:  response.StatusCode,
	}
}

func (c *Client) newHTTPRequest(ctx context.Context, server, token string, request Request) (*http.Request, error) {
	// Any other path would become part of the host name.
	if !strings.HasPrefix(request.Path, "/") {
		return nil, invalidOptions("use a path such as `/v1/cluster`", "the path does not start with `/`")
	}
	header := http.Header{}
	if token != "" {
		header.Set("Authorization", "Bearer "+token)
	}
	if request.IdempotencyKey != "" {
		header.Set("Idempotency-Key", request.IdempotencyKey)
	}
	var body []byte
	if form, isForm := request.Body.(url.Values); isForm {
		header.Set("Content-Type", "application/x-www-form-urlencoded")
		body = []byte(form.Encode())
	} else if request.Body != nil {
		header.Set("Content-Type", "application/json")
		var err error
		if body, err = json.Marshal(request.Body); err != nil {
			return nil, fmt.Errorf("failed to encode the request: %w", err)
		}
	}
	for name, values := range request.Header {
		header[http.CanonicalHeaderKey(name)] = values
	}
	message, err := http.NewRequestWithContext(ctx, request.Method, server+request.Path, bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("failed to build the request: %w", err)
	}
	message.Header = header
	if len(request.Query) > 0 {
		message.URL.RawQuery = request.Query.Encode()
	}
	return message, nil
}

// connectionError classifies a failure by whether the node may have carried out the request.
func connectionError(server string, err error, wasConnected bool) *Error {
	if withURL, ok := errors.AsType[*url.Error](err); ok {
		err = withURL.Err
	}
	message := fmt.Sprintf("`%s`: %v", server, err)
	switch {
	case isTLSError(err):
		return &Error{Code: CodeTLS, Message: message, Remedy: "check REVOLVE_CACERT and REVOLVE_CLIENT_CERT"}
	case wasConnected:
		return &Error{Code: CodeOutcomeUnknown, Message: message, Remedy: "check whether it took effect before you repeat it"}
	default:
		return &Error{Code: CodeUnreachable, Message: message, Remedy: "check REVOLVE_ADDR", Retryable: true}
	}
}

func isTLSError(err error) bool {
	// crypto/tls reports the peer's alerts as this operation.
	var operation *net.OpError
	isAlert := errors.As(err, &operation) && operation.Op == "remote error"
	return isAlert || errors.Is(err, http.ErrSchemeMismatch) ||
		errors.As(err, new(*tls.CertificateVerificationError)) || errors.As(err, new(tls.RecordHeaderError))
}

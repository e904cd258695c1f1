package revolve

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"
)

// The codes of errors that arise in the client. All other codes come from the cluster.
const (
	// CodeInvalidOptions means that an option, or a file that it names, cannot be used.
	CodeInvalidOptions = "invalid_options"
	// CodePlaintext means that the token would be sent unencrypted to another host.
	CodePlaintext = "plaintext"
	// CodeUnreachable means that no node responded, and that the request had no effect.
	CodeUnreachable = "unreachable"
	// CodeOutcomeUnknown means that the request was sent and may have taken effect.
	CodeOutcomeUnknown = "outcome_unknown"
	// CodeTLS means that one side refused the other's certificate, or does not speak TLS.
	CodeTLS = "tls"
	// CodeUnexpectedResponse means that the server is not a Revolve node.
	CodeUnexpectedResponse = "unexpected_answer"
	// CodeInvalidName means that a name is empty, or consists of dots.
	CodeInvalidName = "invalid_name"
	// CodeGap means that no node delivers the next event.
	CodeGap = "gap"
	// CodeInvalidPlace means that [FollowOptions.PlaceFile] cannot be read or written.
	CodeInvalidPlace = "invalid_place"
	// CodeWebhookRefused means that a request is not a recent, signed update.
	CodeWebhookRefused = "webhook_refused"
)

// CodeNoSecret means that a credential has no valid version, for example during a hold.
const CodeNoSecret = "no_secret"

// maxRetryAfter keeps a misconfigured proxy from pausing a client indefinitely.
const maxRetryAfter = time.Minute

// Error describes a failed call. It never contains a secret.
type Error struct {
	// Code is stable and meant for programs, such as "unknown_credential".
	Code    string
	Message string
	// Remedy says what to do next.
	Remedy string
	// Status is the HTTP status, or 0 if no response arrived.
	Status    int
	RequestID string
	// Retryable reports that the call had no effect and may succeed later.
	Retryable bool
	// RetryAfter is how long the server asked the client to wait.
	RetryAfter time.Duration
}

func (e *Error) Error() string {
	if e.Remedy == "" {
		return fmt.Sprintf("%s [%s]", e.Message, e.Code)
	}
	return fmt.Sprintf("%s [%s]; next: %s", e.Message, e.Code, e.Remedy)
}

// ErrorCode returns the code of the [Error] that err wraps, or "" if there is none.
func ErrorCode(err error) string {
	return asError(err).Code
}

// asError returns the [Error] that err wraps, or an empty one.
func asError(err error) *Error {
	failure := &Error{}
	errors.As(err, &failure)
	return failure
}

// parseProblem reads an RFC 9457 or OAuth error. A response in any other form comes from a proxy.
func parseProblem(server string, response *http.Response, body []byte) *Error {
	status := response.StatusCode
	failure := &Error{
		Code:       fmt.Sprintf("http_%d", status),
		Message:    fmt.Sprintf("`%s` responded with status %d", server, status),
		Status:     status,
		Retryable:  status == http.StatusTooManyRequests || status == http.StatusServiceUnavailable,
		RetryAfter: parseRetryAfter(response.Header.Get("Retry-After")),
	}
	if status == http.StatusBadGateway || status == http.StatusGatewayTimeout {
		failure.Code = CodeOutcomeUnknown
	}
	var problem struct {
		Code, Title, Detail, Remedy, RequestID, Error string
		Description                                   string `json:"error_description"`
		Retryable                                     *bool
	}
	if json.Unmarshal(body, &problem) != nil {
		return failure
	}
	failure.Code = cmp.Or(problem.Code, problem.Error, failure.Code)
	failure.Message = cmp.Or(problem.Detail, problem.Description, problem.Title, failure.Message)
	failure.Remedy, failure.RequestID = problem.Remedy, problem.RequestID
	if problem.Retryable != nil {
		failure.Retryable = *problem.Retryable
	}
	return failure
}

func parseRetryAfter(header string) time.Duration {
	if seconds, err := strconv.ParseUint(header, 10, 32); err == nil {
		return min(time.Duration(seconds)*time.Second, maxRetryAfter)
	}
	if date, err := http.ParseTime(header); err == nil {
		return min(max(time.Until(date), 0), maxRetryAfter)
	}
	return 0
}

package revolve

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"log/slog"
	"math/big"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"unicode/utf8"
)

const testSecret = "c2VjcmV0LWZvci10ZXN0"

func TestMain(m *testing.M) {
	for _, name := range []string{"ADDR", "TOKEN", "TOKEN_FILE", "CACERT", "CLIENT_CERT", "CLIENT_KEY", "INSTANCE"} {
		os.Unsetenv("REVOLVE_" + name)
	}
	m.Run()
}

func TestNoFormatShowsASecret(t *testing.T) {
	var secret Secret
	var lease Lease
	document := fmt.Appendf(nil, `{"password": %q, "secrets": {"key": %[1]q}}`, testSecret)
	expect(t, json.Unmarshal(document, &secret), nil)
	expect(t, json.Unmarshal(document, &lease), nil)
	expect(t, secret.Secrets["key"].Reveal(), testSecret)
	options := Options{Token: testSecret}
	values := []any{options, &options}
	for _, value := range []any{secret, &secret, lease, must(NewClient(options)), must(NewWebhookVerifier(testSecret))} {
		values = append(values, value, struct{ unexported any }{value})
	}
	for _, value := range values {
		var output strings.Builder
		fmt.Fprintf(&output, "%v %+[1]v %#[1]v %[1]s %[1]q %[1]d", value)
		slog.New(slog.NewTextHandler(&output, nil)).Info("", "value", value)
		slog.New(slog.NewJSONHandler(&output, nil)).Info("", "value", value)
		if strings.Contains(output.String(), testSecret) {
			t.Errorf("%T shows the secret: %s", value, &output)
		}
	}
}

func TestUnsafeOptionsAreRefused(t *testing.T) {
	public := writeFile(t, []byte(testSecret))
	expect(t, os.Chmod(public, 0o644), nil)
	for _, options := range []Options{
		{Addresses: []string{"https://user:" + testSecret + "@127.0.0.1"}},
		{Token: testSecret + "\nmore"},
		{TokenFile: public},
		{CACertFile: public},
		{ClientCertFile: public},
	} {
		_, err := NewClient(options)
		expect(t, ErrorCode(err), CodeInvalidOptions)
		expect(t, strings.Contains(err.Error(), testSecret), false)
	}
	_, err := parseAddress("http://node.invalid")
	expect(t, ErrorCode(err), CodePlaintext)
}

func TestATokenFileFromWindowsIsRead(t *testing.T) {
	for _, content := range []string{"ab\r\n", "\ufeffab\r\n", "\xff\xfea\x00b\x00\r\x00\n\x00"} {
		expect(t, must(Options{TokenFile: writeFile(t, []byte(content))}.readToken("")), "ab")
	}
	for _, content := range []string{"\ufeff", "\xff\xfe", "\xff\xfea\x00b"} {
		_, err := NewClient(Options{TokenFile: writeFile(t, []byte(content))})
		expect(t, ErrorCode(err), CodeInvalidOptions)
	}
}

func TestTheServerNeedsATrustedCertificate(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "{}") }))
	defer server.Close()
	options := Options{Addresses: []string{server.URL}}
	_, err := must(NewClient(options)).Secret(t.Context(), "db")
	expect(t, ErrorCode(err), CodeTLS)
	options.CACertFile = writeFile(t, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
	must(must(NewClient(options)).Secret(t.Context(), "db"))
}

func TestAReplacedCAFileTakesEffect(t *testing.T) {
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "{}") }))
	defer server.Close()
	encode := func(der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}) }
	key, template := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), &x509.Certificate{SerialNumber: big.NewInt(1)}
	other := encode(must(x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)))
	file := writeFile(t, other)
	client := must(NewClient(Options{Addresses: []string{server.URL}, CACertFile: file}))
	for _, step := range []struct {
		content []byte
		code    string
	}{{other, CodeTLS}, {encode(server.Certificate().Raw), ""}, {nil, ""}, {other, CodeTLS}} {
		expect(t, os.WriteFile(file, step.content, 0o600), nil)
		_, err := client.Secret(t.Context(), "db")
		expect(t, ErrorCode(err), step.code)
		expect(t, err == nil, step.code == "")
	}
}

func TestAChangeWithAnUnknownOutcomeIsNotRepeated(t *testing.T) {
	var requests atomic.Int64
	client := serve(t, func(http.ResponseWriter, *http.Request) { requests.Add(1); panic(http.ErrAbortHandler) })
	expect(t, ErrorCode(client.Call(t.Context(), Request{Method: http.MethodPost, Path: "/v1/tokens"}, nil)), CodeOutcomeUnknown)
	expect(t, requests.Load(), 1)
}

func TestARequestIsNotDiverted(t *testing.T) {
	client := serve(t, http.RedirectHandler("/other", http.StatusTemporaryRedirect).ServeHTTP)
	for name, code := range map[string]string{"db": "http_307", "": CodeInvalidName, "..": CodeInvalidName} {
		_, err := client.Secret(t.Context(), name)
		expect(t, ErrorCode(err), code)
	}
}

func TestAnUnusablePlaceFileIsAnError(t *testing.T) {
	for _, path := range []string{writeFile(t, []byte("{")), filepath.Join(t.TempDir(), "missing", "place")} {
		expect(t, ErrorCode(serve(t, http.NotFound).Follow(t.Context(), FollowOptions{PlaceFile: path}, nil)), CodeInvalidPlace)
	}
}

func FuzzParsers(f *testing.F) {
	for _, seed := range []string{"https://[::1%25lo]:1/", "4294967295", "Fri, 31 Dec 9999 23:59:59 GMT", `{"code": "x"}`, strings.Repeat("€", 400)} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		failure := parseProblem("node", &http.Response{StatusCode: 503, Header: http.Header{"Retry-After": {text}}}, []byte(text))
		expect(t, failure.Code != "" && failure.RetryAfter >= 0 && failure.RetryAfter <= maxRetryAfter, true)
		detail := failureDetail(&Error{Message: text})
		expect(t, len(detail) <= maxDetailBytes && utf8.ValidString(detail), true)
		if address, err := parseAddress(text); err == nil {
			parsed := must(url.Parse(address))
			expect(t, parsed.Scheme == "https" || isLoopback(parsed.Hostname()), true)
		}
	})
}

// serve returns a client with two addresses, which both lead to the handler.
func serve(t *testing.T, handler http.HandlerFunc) *Client {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return must(NewClient(Options{Addresses: []string{server.URL, server.URL}}))
}

func writeFile(t *testing.T, content []byte) string {
	path := filepath.Join(t.TempDir(), "file")
	expect(t, os.WriteFile(path, content, 0o600), nil)
	return path
}

func expect[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

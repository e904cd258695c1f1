package revolve

import (
	"bytes"
	"crypto/x509"
	"net/http"
	"os"
	"sync"
)

// caFileTransport trusts the CAs that a file holds at the time of each request.
type caFileTransport struct {
	file string

	mu      sync.Mutex
	pem     []byte
	current *http.Transport
}

// RoundTrip keeps the previous CAs while the file is unusable, because it may be in the middle of being replaced.
func (t *caFileTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	transport, _ := t.reload()
	return transport.RoundTrip(request)
}

// CloseIdleConnections is called by the method of [http.Client] with the same name.
func (t *caFileTransport) CloseIdleConnections() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.current.CloseIdleConnections()
}

// reload returns the transport to use, which is the previous one if there is an error.
func (t *caFileTransport) reload() (*http.Transport, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	pem, err := os.ReadFile(t.file)
	if err != nil {
		return t.current, invalidOptions("check REVOLVE_CACERT", "failed to read the CA certificate: %v", err)
	}
	if t.pem != nil && bytes.Equal(pem, t.pem) {
		return t.current, nil
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return t.current, invalidOptions("check REVOLVE_CACERT", "`%s` holds no PEM certificate", t.file)
	}
	// A transport's TLS settings must not change once it is in use.
	next := t.current.Clone()
	next.TLSClientConfig.RootCAs = roots
	t.current.CloseIdleConnections()
	t.pem, t.current = pem, next
	return next, nil
}

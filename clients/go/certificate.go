package revolve

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"time"
)

const (
	certificateRetryInterval = 30 * time.Second
	// The cluster refuses to renew a certificate of another CA, and older nodes do not know this form of the call.
	certificateRefusedInterval = time.Hour
)

var certificateBlock = regexp.MustCompile(`-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----`)

// clientCertificate is the certificate in a file, or its renewal if the file cannot be replaced.
type clientCertificate struct {
	file, keyFile string

	mutex sync.Mutex
	// unsaved stands in for the file while that holds replaced.
	unsaved, replaced []byte
	nextCheck         time.Time
}

// load returns the certificate for a new connection.
func (c *clientCertificate) load(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
	text, err := os.ReadFile(c.file)
	c.mutex.Lock()
	if err == nil && c.unsaved != nil && bytes.Equal(text, c.replaced) {
		text = c.unsaved
	}
	c.mutex.Unlock()
	var certificate tls.Certificate
	if err == nil {
		certificate, err = c.withKey(text)
	}
	if err != nil {
		remedy := "check REVOLVE_CLIENT_CERT and REVOLVE_CLIENT_KEY"
		return nil, invalidOptions(remedy, "failed to load the client certificate: %v", err)
	}
	return &certificate, nil
}

func (c *clientCertificate) withKey(text []byte) (tls.Certificate, error) {
	key, err := os.ReadFile(c.keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(text, key)
}

// beginCheck reports whether a check is due, and keeps others from making it too.
func (c *clientCertificate) beginCheck() bool {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if time.Now().Before(c.nextCheck) {
		return false
	}
	c.nextCheck = wallClock().Add(certificateRetryInterval)
	return true
}

func (c *clientCertificate) checkAfter(wait time.Duration) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.nextCheck = wallClock().Add(wait)
}

// wallClock leaves out the monotonic clock, which stands still while the host is suspended.
func wallClock() time.Time { return time.Now().Round(0) }

// store puts a renewal in the place of the file's first certificate. The file may hold the key too.
func (c *clientCertificate) store(renewed []byte) error {
	// The files may have been replaced since the connection was opened.
	if _, err := c.withKey(renewed); err != nil {
		return err
	}
	text, err := os.ReadFile(c.file)
	if err != nil {
		return err
	}
	updated := bytes.Replace(text, certificateBlock.Find(text), bytes.TrimSpace(renewed), 1)
	c.mutex.Lock()
	c.unsaved, c.replaced = updated, text
	c.mutex.Unlock()
	return replaceKeepingMode(c.file, updated)
}

func replaceKeepingMode(link string, content []byte) error {
	path, err := filepath.EvalSymlinks(link)
	if err != nil {
		return err
	}
	info, err := os.Stat(path)
	if err != nil {
		return err
	}
	file, err := os.CreateTemp(filepath.Dir(path), ".revolve-*")
	if err != nil {
		return err
	}
	_, err = file.Write(content)
	if err = errors.Join(err, file.Chmod(info.Mode()), file.Sync(), file.Close()); err == nil {
		err = os.Rename(file.Name(), path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(file.Name()))
	}
	return nil
}

// renewCertificateIfDue lets the cluster decide whether the client certificate needs a renewal.
func (c *Client) renewCertificateIfDue(ctx context.Context) {
	if c.certificate == nil || !c.certificate.beginCheck() {
		return
	}
	var response struct {
		Certificate       string `json:"certificate"`
		CheckAfterSeconds int64  `json:"checkAfterSeconds"`
	}
	if err := c.Call(ctx, idempotentPost("/v1/certificates/renew", struct{}{}), &response); err != nil {
		c.logger().Debug("failed to renew the client certificate", "error", err)
		if !isTransient(err) {
			c.certificate.checkAfter(certificateRefusedInterval)
		}
		return
	}
	c.certificate.checkAfter(time.Duration(response.CheckAfterSeconds) * time.Second)
	if response.Certificate == "" {
		return
	}
	if err := c.certificate.store([]byte(response.Certificate)); err != nil {
		c.logger().Warn("failed to save the renewed client certificate; a restart will use the old one", "error", err)
	}
	c.http.CloseIdleConnections()
}

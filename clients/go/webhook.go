package revolve

import (
	"context"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

const (
	webhookTolerance = 5 * time.Minute
	maxSignatures    = 16
	maxWebhookBytes  = 16 << 20
	// maxKeyAge is how long a withdrawn key may still be accepted.
	maxKeyAge = 5 * time.Minute
	// minKeyAge limits how often forged requests can cause the keys to be read.
	minKeyAge = time.Second
)

// WebhookVerifier checks deliveries that are signed according to Standard Webhooks. It is safe for concurrent use.
type WebhookVerifier struct{ checks []signatureCheck }

// signatureCheck reports whether one key source has signed the content. The signatures are grouped by their version.
type signatureCheck func(content []byte, signatures map[string][][]byte) bool

// NewWebhookVerifier accepts signatures by any of the keys. Each is a shared secret (whsec_…), a public key (whpk_…),
// or the URL of the consumer's public keys (https://…/.well-known/webhook-keys/NAME), for which REVOLVE_CACERT applies.
func NewWebhookVerifier(keys ...string) (*WebhookVerifier, error) {
	if len(keys) == 0 {
		return nil, invalidOptions("pass a secret, a public key or a URL", "there is no webhook key")
	}
	verifier := &WebhookVerifier{}
	for _, key := range keys {
		check, err := parseWebhookKey(strings.TrimSpace(key))
		if err != nil {
			return nil, err
		}
		verifier.checks = append(verifier.checks, check)
	}
	return verifier, nil
}

// Verify returns the delivered update, or an error with [CodeWebhookRefused]. The body must be exactly as received.
func (v *WebhookVerifier) Verify(header http.Header, body []byte) (Update, error) {
	timestamp := header.Get("Webhook-Timestamp")
	seconds, err := strconv.ParseUint(timestamp, 10, 40)
	if err != nil || time.Since(time.Unix(int64(seconds), 0)).Abs() > webhookTolerance {
		return nil, webhookRefused("its timestamp is not within five minutes of this host's clock")
	}
	signatures, entries := map[string][][]byte{}, strings.SplitN(header.Get("Webhook-Signature"), " ", maxSignatures+1)
	for _, entry := range entries[:min(len(entries), maxSignatures)] {
		version, signature, _ := strings.Cut(entry, ",")
		signatures[version] = append(signatures[version], decodeBase64(signature))
	}
	content := append([]byte(header.Get("Webhook-Id")+"."+timestamp+"."), body...)
	if !slices.ContainsFunc(v.checks, func(check signatureCheck) bool { return check(content, signatures) }) {
		return nil, webhookRefused("its signature is wrong")
	}
	var event delivery[Event]
	var snapshot delivery[Snapshot]
	switch {
	case json.Unmarshal(body, &snapshot) == nil && snapshot.Type == "snapshot":
		return snapshot.Data, nil
	case json.Unmarshal(body, &event) == nil && event.Type != "notification" && event.Data.Revision > 0:
		return event.Data, nil
	}
	return nil, webhookRefused("it is neither an event nor a snapshot")
}

// Handler verifies each request, and acknowledges it when handler returns nil. Otherwise the cluster sends it again.
func (v *WebhookVerifier) Handler(handler Handler) http.Handler {
	return http.HandlerFunc(func(writer http.ResponseWriter, request *http.Request) {
		var update Update
		body, err := io.ReadAll(http.MaxBytesReader(writer, request.Body, maxWebhookBytes))
		if err == nil {
			update, err = v.Verify(request.Header, body)
		}
		status, receipt := http.StatusOK, map[string]string{"stage": "enforced"}
		if err != nil {
			status, receipt = http.StatusUnauthorized, map[string]string{"detail": err.Error()}
		} else if err := handler(request.Context(), update); err != nil {
			slog.Error("failed to handle an update from Revolve", "revision", update.revisions().Last, "error", err)
			status, receipt = http.StatusInternalServerError, map[string]string{"stage": "failed", "detail": failureDetail(err)}
		}
		writer.Header().Set("Content-Type", "application/json")
		writer.WriteHeader(status)
		if err := json.NewEncoder(writer).Encode(receipt); err != nil {
			slog.Debug("failed to respond to a webhook", "error", err)
		}
	})
}

type delivery[T Update] struct {
	Type string
	Data T
}

func parseWebhookKey(text string) (signatureCheck, error) {
	if strings.Contains(text, "://") {
		return newPublishedKeys(text)
	}
	encoded, isPublic := strings.CutPrefix(text, "whpk_")
	key := decodeBase64(strings.TrimPrefix(encoded, "whsec_"))
	if len(key) == 0 || isPublic && len(key) != ed25519.PublicKeySize {
		return nil, invalidOptions("copy it again", "a webhook key is empty, is not base64, or has the wrong length")
	}
	return func(content []byte, signatures map[string][][]byte) bool {
		if isPublic {
			return isSignedBy(key, content, signatures["v1a"])
		}
		mac := hmac.New(sha256.New, key)
		mac.Write(content)
		return slices.ContainsFunc(signatures["v1"], func(signature []byte) bool { return hmac.Equal(mac.Sum(nil), signature) })
	}, nil
}

// publishedKeys caches the keys at a URL, and keeps them while that is unavailable.
type publishedKeys struct {
	client *Client
	path   string
	mutex  sync.Mutex
	readAt time.Time
	keys   []publicKey
}

func newPublishedKeys(text string) (signatureCheck, error) {
	address, err := url.Parse(text)
	if err != nil || address.User != nil || address.RawQuery != "" || address.Path == "" {
		return nil, invalidOptions("use https://HOST/.well-known/webhook-keys/CONSUMER", "the URL of the webhook keys is invalid")
	}
	client, err := NewClient(Options{Addresses: []string{address.Scheme + "://" + address.Host}, Timeout: 5 * time.Second, anonymous: true})
	if err != nil {
		return nil, err
	}
	return (&publishedKeys{client: client, path: address.EscapedPath()}).check, nil
}

func (p *publishedKeys) check(content []byte, signatures map[string][][]byte) bool {
	hasSigned := func(key publicKey) bool {
		return isSignedBy(decodeBase64(strings.TrimPrefix(key.Whpk, "whpk_")), content, signatures["v1a"])
	}
	// The second attempt finds a key that is not cached yet.
	return len(signatures["v1a"]) > 0 &&
		(slices.ContainsFunc(p.read(maxKeyAge), hasSigned) || slices.ContainsFunc(p.read(minKeyAge), hasSigned))
}

func (p *publishedKeys) read(maxAge time.Duration) []publicKey {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	if time.Since(p.readAt) >= maxAge {
		var set keySet
		if err := p.client.Call(context.Background(), Request{Method: http.MethodGet, Path: p.path}, &set); err != nil {
			slog.Warn("failed to read Revolve's webhook keys", "error", err)
		} else {
			p.keys = set.Keys
		}
		p.readAt = time.Now()
	}
	return p.keys
}

func isSignedBy(key, content []byte, signatures [][]byte) bool {
	return len(key) == ed25519.PublicKeySize &&
		slices.ContainsFunc(signatures, func(signature []byte) bool { return ed25519.Verify(key, content, signature) })
}

// decodeBase64 returns nil for invalid text.
func decodeBase64(text string) []byte {
	data, err := base64.StdEncoding.DecodeString(text)
	if err != nil {
		return nil
	}
	return data
}

func webhookRefused(reason string) error {
	return &Error{Code: CodeWebhookRefused, Message: "the webhook is refused: " + reason}
}

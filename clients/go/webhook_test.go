package revolve

import (
	"context"
	"crypto/ed25519"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

const eventBody = `{"type": "credential-revoked", "data": {"revision": 2}}`

var encode = base64.StdEncoding.EncodeToString

func TestAWebhookIsAcknowledgedOnlyIfItsHandlerSucceeds(t *testing.T) {
	handler := must(NewWebhookVerifier(testSecret)).Handler(func(_ context.Context, update Update) error {
		if _, ok := update.(Snapshot); ok {
			return errors.New("rejected")
		}
		return nil
	})
	for body, status := range map[string]int{eventBody: 200, `{"type": "snapshot"}`: 500, `{"type": "notification"}`: 401} {
		request, response := httptest.NewRequest(http.MethodPost, "/", strings.NewReader(body)), httptest.NewRecorder()
		request.Header = signedHeader(body, signWithSecret)
		handler.ServeHTTP(response, request)
		expect(t, response.Code, status)
		expect(t, strings.Contains(response.Body.String(), "enforced"), status == 200)
	}
}

func TestANewPublicKeyIsReadWithoutTheToken(t *testing.T) {
	t.Setenv("REVOLVE_TOKEN", testSecret)
	public, private, err := ed25519.GenerateKey(nil)
	expect(t, err, nil)
	var reads atomic.Int64
	client := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if reads.Add(1) > 1 && r.Header.Get("Authorization") == "" {
			fmt.Fprintf(w, `{"keys": [{"whpk": "short"}, {"whpk": "whpk_%s"}]}`, encode(public))
		}
	})
	verifier := must(NewWebhookVerifier(client.options.Addresses[0] + "/keys"))
	header := signedHeader(eventBody, func(content []byte) string { return "v1a," + encode(ed25519.Sign(private, content)) })
	eventually(t, func() bool { _, err := verifier.Verify(header, []byte(eventBody)); return err == nil })
	expect(t, reads.Load(), 2)
}

func FuzzWebhook(f *testing.F) {
	f.Add("v1,AAAA v1a, v1", "-1", eventBody)
	public, _, _ := ed25519.GenerateKey(nil)
	verifier := must(NewWebhookVerifier(testSecret, "whpk_"+encode(public)))
	f.Fuzz(func(t *testing.T, signature, timestamp, body string) {
		header := signedHeader(body, signWithSecret)
		update, err := verifier.Verify(header, []byte(body))
		expect(t, update == nil, err != nil)
		header.Set("Webhook-Signature", signature)
		for _, timestamp := range []string{header.Get("Webhook-Timestamp"), timestamp} {
			header.Set("Webhook-Timestamp", timestamp)
			_, err = verifier.Verify(header, []byte(body))
			expect(t, ErrorCode(err), CodeWebhookRefused)
		}
	})
}

func signedHeader(body string, sign func([]byte) string) http.Header {
	now := fmt.Sprint(time.Now().Unix())
	return http.Header{"Webhook-Id": {"id"}, "Webhook-Timestamp": {now}, "Webhook-Signature": {sign([]byte("id." + now + "." + body))}}
}

func signWithSecret(content []byte) string {
	mac := hmac.New(sha256.New, decodeBase64(testSecret))
	mac.Write(content)
	return "v1," + encode(mac.Sum(nil))
}

// Runs the OTLP receiver of the OpenTelemetry Collector on the address in its argument, and prints each log record that the
// receiver accepts as a line of JSON.
package main

import (
	"context"
	"encoding/json"
	"os"
	"sync"

	"go.opentelemetry.io/collector/component/componenttest"
	"go.opentelemetry.io/collector/confmap"
	"go.opentelemetry.io/collector/consumer"
	"go.opentelemetry.io/collector/pdata/plog"
	"go.opentelemetry.io/collector/receiver/otlpreceiver"
	"go.opentelemetry.io/collector/receiver/receivertest"
)

var output sync.Mutex

func printRecords(_ context.Context, logs plog.Logs) error {
	output.Lock()
	defer output.Unlock()
	for _, resource := range logs.ResourceLogs().All() {
		for _, scope := range resource.ScopeLogs().All() {
			for _, record := range scope.LogRecords().All() {
				must(json.NewEncoder(os.Stdout).Encode(map[string]any{
					"resource":   resource.Resource().Attributes().AsRaw(),
					"time_ms":    record.Timestamp().AsTime().UnixMilli(),
					"severity":   record.SeverityNumber().String(),
					"body":       record.Body().AsString(),
					"attributes": record.Attributes().AsRaw(),
				}))
			}
		}
	}
	return nil
}

func main() {
	factory := otlpreceiver.NewFactory()
	config := factory.CreateDefaultConfig()
	protocols := map[string]any{"http": map[string]any{"endpoint": os.Args[1]}}
	must(confmap.NewFromStringMap(map[string]any{"protocols": protocols}).Unmarshal(config))
	next, err := consumer.NewLogs(printRecords)
	must(err)
	receiver, err := factory.CreateLogs(context.Background(), receivertest.NewNopSettings(factory.Type()), config, next)
	must(err)
	must(receiver.Start(context.Background(), componenttest.NewNopHost()))
	select {}
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

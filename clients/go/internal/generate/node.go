package main

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// fetchOpenAPI reads the document from a temporary node.
func fetchOpenAPI(binary string) (document object, err error) {
	directory, err := os.MkdirTemp("", "revolve-generate-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(directory)
	// A node needs two consecutive ports. These are below the range that the system assigns.
	port := 20_000 + rand.N(10_000)
	for port < 32_000 && !(isFree(port) && isFree(port+1)) {
		port++
	}
	setup := exec.Command(binary, "server", "init", "--dir", directory, "--nodes", "1", "--port", fmt.Sprint(port))
	if output, err := setup.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("failed to configure a node: %w\n%s", err, output)
	}
	node := exec.Command(binary, "server", "--config", filepath.Join(directory, "node-1.toml"), "--until-stdin-closes")
	stdin, err := node.StdinPipe()
	if err != nil {
		return nil, err
	}
	exited := make(chan error)
	go func() {
		defer close(exited)
		output, err := node.CombinedOutput()
		exited <- fmt.Errorf("the node has exited: %v\n%s", err, output)
	}()
	defer func() { stdin.Close(); <-exited }()
	client := http.Client{Timeout: time.Minute}
	for deadline := time.After(time.Minute); ; {
		response, err := client.Get(fmt.Sprintf("http://127.0.0.1:%d/openapi.json", port))
		if err == nil {
			defer response.Body.Close()
			err = json.NewDecoder(response.Body).Decode(&document)
			return document, err
		}
		select {
		case err := <-exited:
			return nil, err
		case <-deadline:
			return nil, err
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func isFree(port int) bool {
	listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
	return err == nil && listener.Close() == nil
}

package main

import (
	"fmt"
	"log"
	"net/http"
	"os"
)

func main() {
	db, err := openDatabase()
	if err != nil {
		log.Fatal(err)
	}
	http.HandleFunc("/", func(response http.ResponseWriter, _ *http.Request) {
		var user string
		if err := db.QueryRow(os.Getenv("QUERY")).Scan(&user); err != nil {
			http.Error(response, err.Error(), http.StatusInternalServerError)
			return
		}
		fmt.Fprint(response, "ok ", user)
	})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}

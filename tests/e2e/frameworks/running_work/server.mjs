import { existsSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { setTimeout } from "node:timers/promises";
import pg from "pg";

const connection = new pg.Client(process.env.DATABASE_URL);
await connection.connect();

const server = createServer(async (_request, response) => {
  while (existsSync("hold")) {
    writeFileSync("held", "");
    await setTimeout(50);
  }
  const { rows } = await connection.query("SELECT session_user");
  response.end(`ok ${rows[0].session_user}`);
}).listen(process.env.PORT, "127.0.0.1");

// As in many servers, a second SIGTERM stops the process at once.
process.once("SIGTERM", () => {
  console.log("closing the server");
  server.close(() => connection.end());
});

import { createServer } from "node:http";
import { pool } from "./db.mjs";

createServer(async (_request, response) => {
  response.end(await pool.query(process.env.QUERY).then(({ rows }) => `ok ${rows[0].session_user}`, String));
}).listen(process.env.PORT, "127.0.0.1");

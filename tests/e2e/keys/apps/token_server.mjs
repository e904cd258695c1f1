// Serves one of the guide's `jose` modules. The arguments are the module and the port.
import { createServer } from "node:http";
import { errors } from "jose";

const { sign, verify } = await import(process.argv[2]);

createServer(async (request, response) => {
  if (request.url === "/issue") return response.end(`Authorization: Bearer ${await sign("ada")}\r\n`);
  const token = (request.headers.authorization ?? "").replace("Bearer ", "");
  try {
    await verify(token, request.url === "/key-check" ? "revolve-key-check" : undefined);
  } catch (error) {
    if (!(error instanceof errors.JOSEError)) throw error;
    console.error(request.url, error.message);
    response.statusCode = 401;
  }
  response.end();
}).listen(Number(process.argv[3]), "127.0.0.1");

// Follows redirects and submits forms until a page has neither, and prints that page.
// Arguments: the start URL, the user's claims, and the code to enter if a form asks for one.
const [first, person, code] = process.argv.slice(2);
const cookies = new Map();
let [url, form] = [new URL(first), undefined];
for (let step = 0; step < 20; step += 1) {
  const cookie = [...cookies].map((pair) => pair.join("=")).join("; ");
  const options = { method: form ? "POST" : "GET", body: form, redirect: "manual" };
  const answer = await fetch(url, { ...options, headers: { cookie, "x-person": person } });
  for (const line of answer.headers.getSetCookie()) cookies.set(...line.match(/^([^=]+)=([^;]*)/).slice(1));
  const page = await answer.text();
  const next = answer.headers.get("location") ?? answer.headers.get("refresh")?.split("url=")[1];
  const action = answer.ok && !url.pathname.startsWith("/ui") && page.match(/<form[^>]* action="([^"]+)"/)?.[1];
  if (!next && !action) {
    console.log(answer.status, page);
    process.exit(0);
  }
  const hidden = [...page.matchAll(/type="hidden" name="([^"]+)" value="([^"]*)"/g)].map((it) => it.slice(1));
  form = next ? undefined : new URLSearchParams({ user_code: code, ...Object.fromEntries(hidden) });
  url = new URL(next ?? action, url);
}
throw new Error(`led in circles, last to ${url}`);

import { assertEquals } from "@std/assert";
import { present } from "../../base/mod.ts";
import { parseShortRequest, type ShortRequest } from "./short_request.ts";

function parse(text: string): ShortRequest | null {
  return parseShortRequest(new TextEncoder().encode(text));
}

function post(headers: string, body = "ab"): string {
  return `POST /a?b HTTP/1.1\r\nHost: a:1\r\n${headers}\r\n\r\n${body}`;
}

const SIZED = "Content-Length: 2";

Deno.test("parseShortRequest() reads a request with its body", () => {
  const text = post(`${SIZED}\r\nConnection: Keep-Alive`, "é");
  const { method, target, headers, body } = present(parse(text), "a request");
  assertEquals([method, target, headers.get("host")], ["POST", "/a?b", "a:1"]);
  assertEquals(new TextDecoder().decode(body), "é");
});

Deno.test("parseShortRequest() leaves alone a request that is cut anywhere", () => {
  const text = post(SIZED);
  for (let end = 0; end < text.length; end++) {
    assertEquals(parse(text.slice(0, end)), null, `after ${end}`);
  }
});

const OTHERS: readonly [what: string, text: string][] = [
  ["another method", post(SIZED).replace("POST", "HEAD")],
  ["an older version", post(SIZED).replace("1.1", "1.0")],
  ["two requests", post(SIZED) + post(SIZED)],
  ["no length", post("x: y", "")],
  ["two lengths", post(`${SIZED}\r\n${SIZED}`)],
  ["a length with a sign", post("content-length: +2")],
  ["a body in pieces", post(`${SIZED}\r\nTransfer-Encoding: chunked`)],
  ["an expectation", post(`${SIZED}\r\nexpect: 100-continue`)],
  ["another protocol", post(`${SIZED}\r\nupgrade: h2c`)],
  ["a last request", post(`${SIZED}\r\nconnection: close`)],
  ["no host", post(SIZED).replace("Host", "Guest")],
  ["two hosts", post(`${SIZED}\r\nhost: b`)],
  ["a path in the host", post(SIZED).replace("a:1", "a/v1/watch?")],
  ["a lone line feed", post(`x: y\n${SIZED}`)],
  ["a head over 8 KiB", post(`${SIZED}\r\nx: ${"y".repeat(8192)}`)],
];

for (const [what, text] of OTHERS) {
  Deno.test(`parseShortRequest() leaves alone ${what}`, () => {
    assertEquals(parse(text), null);
  });
}

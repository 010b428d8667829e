import { Buffer } from "node:buffer";

/**
 * A handler's result, before the dispatcher adds its headers. Changing the headers of a `Response` afterwards would
 * double the cost of a small response.
 */
export interface RouteResponse {
  readonly status: number;
  readonly contentType: string;
  readonly text: string;
  /** Further headers of a body that is not streamed. */
  readonly headers?: Readonly<Record<string, string>>;
  /** A streamed body, sent instead of `text`. */
  readonly stream?: ReadableStream<Uint8Array>;
}

/**
 * Creates a JSON response.
 *
 * @param value The body.
 * @param status The HTTP status.
 */
export function jsonResponse(value: unknown, status = 200): RouteResponse {
  const text = `${JSON.stringify(value)}\n`;
  return { status, contentType: "application/json", text };
}

/** Converts a handler's result to a `Response`. */
export function toHttpResponse(
  answer: RouteResponse,
  requestId: string,
): Response {
  if (answer.stream) return streamResponse(answer, answer.stream, requestId);
  return new Response(answer.text, {
    status: answer.status,
    headers: {
      "content-type": answer.contentType,
      "content-length": String(Buffer.byteLength(answer.text)),
      "x-request-id": requestId,
      ...answer.headers,
    },
  });
}

function streamResponse(
  { status, contentType }: RouteResponse,
  stream: ReadableStream<Uint8Array>,
  requestId: string,
): Response {
  return new Response(stream, {
    status,
    headers: {
      "content-type": contentType,
      "x-request-id": requestId,
      // Proxies must neither cache nor buffer the stream.
      "cache-control": "no-store",
      "x-accel-buffering": "no",
    },
  });
}

/**
 * A parser for server-sent events (`text/event-stream`), with which clients follow a node's event streams.
 *
 * @module
 */
import { chunksOf } from "./streams.ts";

/** The maximum size of an event. */
const MAX_EVENT_CHARACTERS = 64 * 1024 * 1024;

/** A server-sent event. */
export interface StreamEvent {
  /** The event type; `message` by default. */
  readonly event: string;
  /** The ID from which a client resumes after reconnecting; null if the event has none. */
  readonly id: string | null;
  /** The data lines, joined by line feeds. */
  readonly data: string;
}

/**
 * Reads server-sent events, skipping comments and unused fields.
 *
 * Passing a signal to `fetch` is not enough to cancel the stream: Deno 2.9 may ignore that signal after a garbage
 * collection.
 *
 * @throws {RangeError} When an event does not end within 64 Mi characters.
 *
 * @example Usage
 * ```ts
 * import { readEvents } from "./event_stream.ts";
 *
 * const body = new Blob(["id: 7\ndata: a\ndata: b\n\n"]).stream();
 * for await (const { id, data } of readEvents(body)) {
 *   if (id !== "7" || data !== "a\nb") throw new Error("It is one event");
 * }
 * ```
 */
export async function* readEvents(
  body: ReadableStream<Uint8Array<ArrayBuffer>>,
  { signal = new AbortController().signal }: { readonly signal?: AbortSignal } = {},
): AsyncGenerator<StreamEvent> {
  const decoder = new TextDecoder();
  let rest = "";
  try {
    for await (const chunk of chunksOf({ body }, signal)) {
      // An empty line ends an event, with any style of line ending.
      const texts = (rest + decoder.decode(chunk, { stream: true })).split(/\n\n|\r\n\r\n|\r\r/);
      rest = texts.pop() ?? "";
      for (const text of texts) {
        const event = parseEvent(text);
        if (event !== null) yield event;
      }
      if (rest.length > MAX_EVENT_CHARACTERS) throw new RangeError("An event in the stream is too large");
    }
  } catch (error) {
    // An abort is the normal way to stop following a stream.
    if (!signal.aborted) throw error;
  }
}

/** Parses the lines of one event. Returns null if it has no data, as with a keep-alive comment. */
function parseEvent(text: string): StreamEvent | null {
  let event = "message";
  let id: string | null = null;
  const data: string[] = [];
  for (const line of text.split(/\r\n|[\r\n]/)) {
    // A line is "FIELD: VALUE". The `s` flag lets the value contain U+2028 and U+2029, which JSON does not escape.
    const [, field = "", value = ""] = /^([^:]*):? ?(.*)$/s.exec(line) ?? [];
    if (field === "event") event = value;
    else if (field === "id") id = value;
    else if (field === "data") data.push(value);
  }
  return data.length === 0 ? null : { event, id, data: data.join("\n") };
}

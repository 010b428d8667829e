/** The connection to which a raw response body is written. */
export interface RawConnection {
  /** Writes bytes. Returns false if the buffer is full; {@linkcode RawResponse.hasRoom} is called when it drains. */
  write(bytes: Uint8Array): boolean;
  /** Closes the connection after flushing the buffer. */
  end(): void;
}

/** A raw connection that also receives, after a response with status 101. */
export interface DuplexConnection extends RawConnection {
  /** Reads the next chunk; null once either side has closed the connection. One call at a time. */
  read(): Promise<Uint8Array | null>;
}

/** The callbacks of the writer of a raw response. */
export interface RawResponse {
  /** Called when the connection is writable: at the start, and after a full buffer has drained. */
  hasRoom(): void;
  /** Called when either side has closed the connection. */
  ended(): void;
}

/** Starts a raw response. The connection may be closed already. */
export type BeginRawResponse = (line: DuplexConnection) => RawResponse;

/**
 * Handler info of a server that can hand over the connection. A handler can then write an endless body in small
 * chunks without web streams, which cost more than sending the chunks.
 */
export interface RawHandlerInfo {
  readonly remoteAddr: Deno.Addr;
  /** Tells the server that the request has shown a valid credential. */
  readonly trust?: () => void;
  /** Lets `begin` write the body after the headers. The `Response` must have a null body. Absent if unsupported. */
  readonly answerRaw?: (begin: BeginRawResponse) => void;
}

/** A request handler for servers with or without raw responses. */
export type RawHandler = (
  request: Request,
  info: RawHandlerInfo,
) => Response | Promise<Response>;

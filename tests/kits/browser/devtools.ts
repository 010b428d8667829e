/** How long the browser may take for one command on a busy machine. */
const COMMAND_TIMEOUT_MS = 120_000;

/** A connection to Chromium or to one of its tabs. */
export interface DevTools extends AsyncDisposable {
  /** Sends a command, and returns its result. */
  send<T = unknown>(method: string, params?: object): Promise<T>;
  /** Calls `listener` for each event of that name. */
  on<T>(event: string, listener: (params: T) => void): void;
}

/** Connects to a DevTools address. */
export async function connectDevTools(url: string): Promise<DevTools> {
  const socket = new WebSocket(url);
  const events = new EventTarget();
  const pending = new Map<number, PromiseWithResolvers<never>>();
  const closed = new Promise<void>((resolve) =>
    socket.onclose = () => {
      for (const { reject } of pending.values()) {
        reject(new Error("The browser has closed the connection"));
      }
      resolve();
    }
  );
  socket.onmessage = ({ data }) => {
    const { id, result, error, method, params } = JSON.parse(data);
    if (method) {
      events.dispatchEvent(new CustomEvent(method, { detail: params }));
    } else if (error) pending.get(id)?.reject(new Error(error.message));
    else pending.get(id)?.resolve(result as never);
  };
  await new Promise((resolve, reject) => {
    socket.onopen = resolve;
    socket.onerror = () => reject(new Error(`No browser answers at ${url}`));
  });
  let lastId = 0;
  return {
    async send(method, params = {}): Promise<never> {
      const id = ++lastId;
      const answer = Promise.withResolvers<never>();
      const timer = setTimeout(
        () => answer.reject(new Error(`The browser did not answer ${method}`)),
        COMMAND_TIMEOUT_MS,
      );
      pending.set(id, answer);
      socket.send(JSON.stringify({ id, method, params }));
      try {
        return await answer.promise;
      } finally {
        clearTimeout(timer);
        pending.delete(id);
      }
    },
    on: (event, listener) =>
      events.addEventListener(
        event,
        (one) => listener((one as CustomEvent).detail),
      ),
    [Symbol.asyncDispose]: () => {
      socket.close();
      return closed;
    },
  };
}

import type { Libc } from "./libc.ts";

/** The epoll event flags. */
export const POLL_EVENT = {
  readable: 0x001,
  writable: 0x004,
  broken: 0x008,
  hungUp: 0x010,
  /** The peer has shut down writing (EPOLLRDHUP). */
  peerEnded: 0x2000,
} as const;

const ADD = 1;
const REMOVE = 2;
const CHANGE = 3;
const CLOSE_ON_EXEC = 0o2000000;
const MAX_EVENTS = 256;
/** struct epoll_event is packed only on x86-64. */
const IS_PACKED = Deno.build.arch === "x86_64";
const EVENT_WORDS = IS_PACKED ? 3 : 4;
const FD_WORD = IS_PACKED ? 1 : 2;

/** Handles the epoll events of a socket. */
export type PollHandler = (events: number) => void;

/** Waits for many sockets at once. */
export interface Poller {
  add(fd: number, interest: number, handler: PollHandler): void;
  change(fd: number, interest: number): void;
  /** Unregisters a socket. It is closed later, when no event of this iteration can refer to its descriptor. */
  remove(fd: number): void;
  /** Closes the removed sockets. Do not call it while events are dispatched. */
  closeRemoved(): void;
  /** Waits for events (-1: no timeout), calls `onWake`, then dispatches the events. */
  wait(timeoutMs: number, onWake: () => void): void;
  close(): void;
}

/** Makes a poller. It calls `onClose` for each socket that it closes. */
export function createPoller(
  { call }: Libc,
  onClose: (fd: number) => void,
): Poller {
  const epoll = call.epoll_create1(CLOSE_ON_EXEC);
  const handlers: (PollHandler | undefined)[] = [];
  const closing: number[] = [];
  const one = new Int32Array(EVENT_WORDS);
  const many = new Int32Array(EVENT_WORDS * MAX_EVENTS);

  function control(operation: number, fd: number, interest: number): void {
    one[0] = interest;
    one[FD_WORD] = fd;
    call.epoll_ctl(epoll, operation, fd, one);
  }

  const closeRemoved = (): void => {
    for (const fd of closing) {
      onClose(fd);
      call.close(fd);
    }
    closing.length = 0;
  };
  return {
    closeRemoved,
    add: (fd, interest, handler) => {
      handlers[fd] = handler;
      control(ADD, fd, interest);
    },
    change: (fd, interest) => control(CHANGE, fd, interest),
    remove: (fd) => {
      handlers[fd] = undefined;
      control(REMOVE, fd, 0);
      closing.push(fd);
    },
    wait: (timeoutMs, onWake) => {
      const count = call.epoll_wait(epoll, many, MAX_EVENTS, timeoutMs);
      onWake();
      for (let at = 0; at < count; at++) {
        const fd = many[at * EVENT_WORDS + FD_WORD] ?? 0;
        handlers[fd]?.(many[at * EVENT_WORDS] ?? 0);
      }
      closeRemoved();
    },
    close: () => {
      closeRemoved();
      call.close(epoll);
    },
  };
}

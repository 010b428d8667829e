/**
 * A loop's connection to the main thread. A loop has no logger and no access to the cluster, so it sends its log lines,
 * its questions and its progress there.
 *
 * @module
 */
import type { LogCode, LogFields } from "../../../../base/mod.ts";
import type { HeldCancel, LoopQuestion } from "../questions.ts";
import type { StopProgress } from "../stop_progress.ts";
import type { LoopLogLevel, ThreadEvent } from "./messages.ts";

const LOG_LINES_PER_S = 20;
const LOGIN_FAILURE_INTERVAL_MS = 1000;

/** Receives the answer to a question, or null if the question failed. */
type AnswerHandler = (answer: string | null) => void;

/** The main thread, as one loop sees it. */
export class MainThread {
  readonly #answerHandlers = new Map<number, AnswerHandler>();
  #nextQuestionId = 1;
  #logLinesLeft = 0;
  #logWindowEndMs = 0;
  #nextLoginFailureMs = 0;
  #reportedProgress: StopProgress | null = null;

  constructor(readonly emit: (event: ThreadEvent) => void, private readonly clock: { readonly nowMs: number }) {}

  /** Sends a question. The main thread always answers, so there is no timeout. */
  ask(question: LoopQuestion | HeldCancel, onAnswer: AnswerHandler): void {
    const id = this.#nextQuestionId++;
    this.#answerHandlers.set(id, onAnswer);
    this.emit({ kind: "question", id, question });
  }

  /** Passes an answer to the handler of its question. */
  deliverAnswer(id: number, answer: string | null): void {
    this.#answerHandlers.get(id)?.(answer);
    this.#answerHandlers.delete(id);
  }

  /** Reports the loop's progress towards a planned stop, if it has changed. */
  reportProgress(progress: StopProgress): void {
    const previous = this.#reportedProgress;
    if (previous?.stop === progress.stop && previous.stage === progress.stage) return;
    this.#reportedProgress = progress;
    this.emit({ kind: "progress", progress });
  }

  /** Reports that a client has not reached the primary. The rate is limited, because one report is as good as many. */
  reportLoginFailure(): void {
    if (this.clock.nowMs < this.#nextLoginFailureMs) return;
    this.#nextLoginFailureMs = this.clock.nowMs + LOGIN_FAILURE_INTERVAL_MS;
    this.emit({ kind: "login_failed" });
  }

  /** Logs a line. The rate is limited, so that a flood of clients does not flood the log. */
  log(level: LoopLogLevel, code: LogCode, message: string, fields: LogFields = {}): void {
    const { nowMs } = this.clock;
    if (nowMs >= this.#logWindowEndMs) {
      this.#logWindowEndMs = nowMs + 1000;
      this.#logLinesLeft = LOG_LINES_PER_S;
    }
    if (this.#logLinesLeft === 0) return;
    this.#logLinesLeft -= 1;
    this.emit({ kind: "log", level, code, message, fields });
  }
}

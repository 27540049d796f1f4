// Runs work at the end of a turn of the event loop, when all sockets that were ready have been read. Output that waits
// until then needs fewer system calls, and one probe serves all reads of the turn.

let tasks: (() => void)[] = [];

/** Like `setImmediate`, but all tasks of a turn share one callback from Node.js. They run in the order of the calls. */
export function atEndOfTurn(task: () => void): void {
  if (tasks.push(task) === 1) setImmediate(runTasks);
}

function runTasks(): void {
  const due = tasks;
  tasks = [];
  for (const task of due) task();
}

// Reads an SQL script from a stream, as lines and as the data of COPY FROM STDIN. Text is held as byte strings (one
// character for each byte), so that a dump in any encoding reaches the server unchanged.

/** The limit on a line and on a statement. Only these are held in memory, never the whole script. */
export const MAX_STATEMENT_BYTES: number = 256 * 1024 * 1024;

/** A script cannot be read, or uses something that only psql supports. */
export class ScriptError extends Error {}

export const toByteString = (text: string): string => Buffer.from(text).toString('latin1');
export const fromByteString = (bytes: string): string => Buffer.from(bytes, 'latin1').toString();

const END_OF_COPY = /(?<=^|\n)\\\.\r?(?:\n|$)/;
const BYTE_ORDER_MARK = /^\xef\xbb\xbf/;

export class ScriptInput {
  /** The number of lines that have been read. */
  lineNumber = 0;
  readonly #chunks: AsyncIterator<Buffer>;
  #unread = '';

  constructor(chunks: AsyncIterable<Buffer>) {
    this.#chunks = chunks[Symbol.asyncIterator]();
  }

  /** Returns the next line with its line break, or null at the end. Throws ScriptError and the stream's errors. */
  async readLine(): Promise<string | null> {
    if (!(await this.#bufferLine())) return null;
    const line = this.#take(this.#unread.indexOf('\n') + 1 || this.#unread.length);
    return this.lineNumber === 1 ? line.replace(BYTE_ORDER_MARK, '') : line;
  }

  /** Yields the data up to the line `\.` or the end of the input, many lines at a time. */
  async *readCopyData(): AsyncGenerator<Buffer> {
    while (await this.#bufferLine()) {
      const lines = this.#unread.slice(0, this.#unread.lastIndexOf('\n') + 1 || this.#unread.length);
      const end = END_OF_COPY.exec(lines);
      const data = this.#take(end?.index ?? lines.length);
      if (end) this.#take(end[0].length);
      if (data !== '') yield Buffer.from(data, 'latin1');
      if (end) return;
    }
  }

  /** Reads until a whole line is buffered. Returns false if nothing is left. */
  async #bufferLine(): Promise<boolean> {
    for (let newest = this.#unread; !newest.includes('\n');) {
      const chunk = await this.#chunks.next();
      if (chunk.done) break;
      newest = chunk.value.toString('latin1');
      this.#unread += newest;
      if (this.#unread.length > MAX_STATEMENT_BYTES)
        throw new ScriptError(`a line is longer than ${MAX_STATEMENT_BYTES} bytes`);
    }
    return this.#unread !== '';
  }

  #take(length: number): string {
    const text = this.#unread.slice(0, length);
    this.#unread = this.#unread.slice(length);
    for (let at = 0; at < text.length; at = text.indexOf('\n', at) + 1 || text.length) this.lineNumber += 1;
    return text;
  }
}

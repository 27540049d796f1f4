// Removes secrets from text before it is logged.

const SECRET_PATTERNS: readonly (readonly [RegExp, string])[] = [
  // postgres://user:password@host
  [/(:\/\/[^\s:/@]*:)[^\s@/]+@/g, '$1***@'],
  [/\b(Bearer\s+)[\w.~+/-]+=*/gi, '$1***'],
  [/\b(password|passwd|token|secret|api_?key)(["']?\s*[=:]\s*)("[^"]*"|'[^']*'|[^\s,;}&]+)/gi, '$1$2***'],
  [/\bSCRAM-SHA-256\$[^\s"']+/g, 'SCRAM-SHA-256$***'],
];

/** Replaces passwords, tokens and SCRAM verifiers in the text with `***`. */
export function redactSecrets(text: string): string {
  return SECRET_PATTERNS.reduce((clean, [pattern, replacement]) => clean.replaceAll(pattern, replacement), text);
}

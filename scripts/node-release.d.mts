export function installNode(major: string): string;

#!/usr/bin/env bash
# libpqxx 7.10.5 from conda-forge, PostgreSQL 18.6.
# Expected: perform() never repeats a commit in doubt, whether the server says so with 40003 or with 08007.
# Seen: it stops after 40003, but repeats the transaction after 08007 (transaction_resolution_unknown).
# Why it matters: a proxy that reports an unknown outcome with 08007, and keeps the connection, causes double writes.
. "$(dirname "$0")/lib/postgres.bash"
debian g++ 4:12.2.0-3
micromamba create --yes --prefix "$work/pqxx" --override-channels --channel conda-forge libpqxx=7.10.5 >"$work/log" 2>&1

server 5432
sql 5432 "create table orders (code text);
  create function refuse() returns trigger language plpgsql as 'begin raise using errcode = new.code; end';
  create constraint trigger at_commit after insert on orders initially deferred for each row execute function refuse()"
cat >"$work/client.cpp" <<'END'
#include <iostream>
#include <pqxx/pqxx>

int main(int, char **arguments) {
  pqxx::connection db{arguments[1]};
  int attempts = 0;
  try {
    pqxx::perform([&] {
      attempts++;
      pqxx::work transaction{db};
      transaction.exec("insert into orders values (" + transaction.quote(arguments[2]) + ")");
      transaction.commit();
    });
  } catch (std::exception const &) {
  }
  std::cout << attempts;
}
END
g++ -std=c++17 -I"$work/pqxx/include" "$work/client.cpp" -L"$work/pqxx/lib" -Wl,-rpath,"$work/pqxx/lib" -lpqxx -lpq -o "$work/client"
run() { "$work/client" "host=$work/data port=5432 user=postgres" "$1" 2>"$work/log"; }
seen 'Attempts after 40003' "$(run 40003)" 1
seen 'Attempts after 08007' "$(run 08007)" 3

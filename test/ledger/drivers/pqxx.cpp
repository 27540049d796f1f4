// libpqxx with `perform`, which tries a transaction three times unless its commit is in doubt.

#include <iostream>
#include <optional>
#include <pqxx/pqxx>

template <typename Work> void log_errors(Work work) {
  try {
    work();
  } catch (pqxx::failure const &error) {
    std::cerr << error.what() << std::endl;
  }
}

int main(int, char **argv) {
  std::string const shape{argv[1]};
  std::optional<pqxx::connection> db;
  for (std::string token; std::getline(std::cin, token);) {
    try {
      pqxx::perform([&] {
        if (!db || !db->is_open()) db.emplace();
        pqxx::work outer{*db};
        auto insert = [&](pqxx::transaction_base &tx, std::string table) {
          tx.exec("insert into " + table + " (token) values ($1)", pqxx::params{token});
        };
        auto insert_nested = [&] {
          pqxx::subtransaction inner{outer};
          insert(inner, "credits");
          inner.commit();
        };
        if (shape == "careless") {
          for (auto table : {"debits", "credits"}) log_errors([&] { insert(outer, table); });
        } else {
          insert(outer, "debits");
          if (shape == "nested") insert_nested();
          else for (int row = 0; row < 2; row++) log_errors(insert_nested);
        }
        outer.commit();
      });
      std::cout << "committed" << std::endl;
    } catch (pqxx::in_doubt_error const &) {
      std::cout << "in_doubt_error" << std::endl;
    } catch (pqxx::sql_error const &error) {
      std::cout << "sql_error " << error.sqlstate() << std::endl;
    } catch (std::exception const &) {
      std::cout << "failure" << std::endl;
    }
  }
}

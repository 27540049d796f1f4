// libpqxx with `perform`, which tries a transaction three times unless its commit is in doubt.

#include <iostream>
#include <optional>
#include <pqxx/pqxx>

int main() {
  std::optional<pqxx::connection> db;
  for (std::string token; std::getline(std::cin, token);) {
    try {
      pqxx::perform([&] {
        if (!db || !db->is_open()) db.emplace();
        pqxx::work outer{*db};
        outer.exec("insert into debits (token) values ($1)", pqxx::params{token});
        pqxx::subtransaction inner{outer};
        inner.exec("insert into credits (token) values ($1)", pqxx::params{token});
        inner.commit();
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

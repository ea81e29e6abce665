require "action_controller/railtie"

class Shop < Rails::Application
  config.eager_load = false
  config.hosts.clear
  config.logger = Logger.new(nil)
  config.secret_key_base = "0" * 64
  routes.append do
    post "/login", to: "shop#login"
    post "/search", to: "shop#search"
    post "/payments", to: "shop#pay"
    post "/items/:email", to: "shop#create"
    delete "/items/:email", to: "shop#destroy"
  end
end

class ShopController < ActionController::API
  %w[login search pay create destroy].each do |name|
    define_method(name) do
      # Active Record finds a user by a list, too.
      File.write(ENV.fetch("LOG"), "#{name} #{Array(params[:email]).last.to_s.strip}\n", mode: "a")
      head :ok
    end
  end
end

run Shop.initialize!

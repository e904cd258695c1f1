require "logger"
require "rails"
require "active_record/railtie"
require "action_controller/railtie"

class Orders < Rails::Application
  config.root = __dir__
  config.eager_load = true
  config.cache_classes = true
  config.secret_key_base = "unused"
  config.logger = Logger.new($stderr, level: :warn)
  config.log_level = :warn
end

Orders.initialize!

class UsersController < ActionController::API
  def show
    render plain: "ok #{ActiveRecord::Base.connection.select_value(ENV.fetch("QUERY"))}"
  end
end

Orders.routes.draw { root "users#show" }
run Rails.application
